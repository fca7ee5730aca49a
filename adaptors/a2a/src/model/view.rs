//! Partial copies of a task, whose cost does not depend on the parts that are left out.

use serde_json::Value;

/// Selects which of a task's lists to include.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// The number of most recent messages. `None` selects the whole history.
    pub(crate) history: Option<usize>,
    pub(crate) artifacts: bool,
}

impl View {
    pub(crate) const FULL: Self = Self::with_history(None);
    pub(crate) const SUMMARY: Self = Self { history: Some(0), artifacts: false };

    pub(crate) const fn with_history(history: Option<usize>) -> Self {
        Self { history, artifacts: true }
    }

    pub(crate) fn apply(self, task: &Value) -> Value {
        let select = |(name, value): (&String, &Value)| {
            let value = match (name.as_str(), self.history, value) {
                ("artifacts", ..) if !self.artifacts => return None,
                ("history", Some(0), _) => return None,
                ("history", Some(length), Value::Array(messages)) => {
                    messages[messages.len().saturating_sub(length)..].into()
                }
                _ => value.clone(),
            };
            Some((name.clone(), value))
        };
        task.as_object().into_iter().flatten().filter_map(select).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keeps_the_most_recent_messages() {
        let task = json!({"history": [1, 2, 3], "artifacts": []});
        for (length, expected) in
            [(None, json!([1, 2, 3])), (Some(2), json!([2, 3])), (Some(9), json!([1, 2, 3]))]
        {
            assert_eq!(View::with_history(length).apply(&task)["history"], expected);
        }
        assert_eq!(View::SUMMARY.apply(&task), json!({}));
    }
}
