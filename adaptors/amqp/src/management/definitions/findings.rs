//! What a check of definitions has found: errors, warnings, and the differences from the server.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::OMITTED;

/// Errors and warnings beyond this number are only counted.
const MESSAGES_MAX: usize = 1000;
/// The values of a difference are cut to this length.
const VALUE_CHARS_MAX: usize = 200;

/// A bounded list of messages.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Messages {
    lines: Vec<String>,
    omitted: usize,
}

impl Messages {
    pub(super) fn push(&mut self, message: impl Display) {
        if self.lines.len() < MESSAGES_MAX {
            self.lines.push(message.to_string());
        } else {
            self.omitted += 1;
        }
    }

    pub(super) fn append(&mut self, other: Self) {
        other.lines.into_iter().for_each(|line| self.push(line));
        self.omitted += other.omitted;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns at most `max` messages, followed by the number of the others.
    pub(super) fn into_lines(mut self, max: usize) -> Vec<String> {
        let omitted = self.omitted + self.lines.len().saturating_sub(max);
        self.lines.truncate(max);
        self.lines.extend((omitted > 0).then(|| format!("and {omitted} more")));
        self.lines
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Findings {
    /// Any error prevents the import.
    pub(super) errors: Messages,
    /// Entries that are skipped, kept as they are, or not enforced.
    pub(super) warnings: Messages,
    /// The entries that are kept with other settings, or whose policies tie. Unlike `warnings`, this list is complete.
    #[serde(default)]
    pub(super) kept: Vec<String>,
    #[serde(default)]
    pub(super) changes: Vec<ObjectChange>,
    /// False in the reply of release 0.1.4, which ignores the sections that it does not know.
    #[serde(default)]
    pub(super) knows_own_sections: bool,
}

impl Findings {
    /// Records that the import creates an object, for `None`, or changes it, unless there are no differences.
    pub(super) fn change(
        &mut self,
        kind: &str,
        name: &str,
        vhost: Option<&str>,
        differences: Option<Vec<Difference>>,
    ) {
        if differences.as_ref().is_none_or(|differences| !differences.is_empty()) {
            self.changes.push(ObjectChange {
                action: if differences.is_some() { "update" } else { "create" }.to_owned(),
                kind: kind.to_owned(),
                name: name.to_owned(),
                vhost: vhost.map(str::to_owned),
                differences: differences.unwrap_or_default(),
            });
        }
    }
}

/// An object that the import creates or changes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ObjectChange {
    action: String,
    kind: String,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    vhost: Option<String>,
    differences: Vec<Difference>,
}

/// A setting whose value on the server is not that in the file. Both are JSON texts, or `none`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Difference {
    pub(super) setting: String,
    from: String,
    to: String,
}

impl Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {} to {}", self.setting, self.from, self.to)
    }
}

/// Compares two objects member by member. An absent member equals `null`.
pub(super) fn differences(current: &Value, wanted: &Value) -> Vec<Difference> {
    let mut found = Vec::new();
    compare("", current, wanted, &mut found);
    found
}

/// Like [`differences`], but takes the values from the `shown` forms, which have no secrets.
pub(super) fn concealed_differences(whole: [&Value; 2], shown: [&Value; 2]) -> Vec<Difference> {
    let mut shown = differences(shown[0], shown[1]);
    let conceal = |Difference { setting, .. }| match shown.iter().position(|shown| shown.setting == setting) {
        Some(index) => shown.swap_remove(index),
        None => Difference { setting, from: OMITTED.to_owned(), to: OMITTED.to_owned() },
    };
    differences(whole[0], whole[1]).into_iter().map(conceal).collect()
}

/// Returns the error for settings that cannot be changed in place.
pub(super) fn refusal<'a>(differences: impl IntoIterator<Item = &'a Difference>) -> String {
    let listed = Vec::from_iter(differences.into_iter().map(Difference::to_string)).join(", ");
    let listed = if listed.is_empty() { "its settings" } else { &listed };
    format!("cannot change {listed}; delete it first, or correct the file")
}

fn compare(path: &str, current: &Value, wanted: &Value, found: &mut Vec<Difference>) {
    if let (Value::Object(old), Value::Object(new)) = (current, wanted) {
        for key in old.keys().chain(new.keys().filter(|key| !old.contains_key(*key))) {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            compare(&path, &current[key], &wanted[key], found);
        }
    } else if current != wanted {
        found.push(Difference { setting: path.to_owned(), from: excerpt(current), to: excerpt(wanted) });
    }
}

fn excerpt(value: &Value) -> String {
    let text = if value.is_null() { "none".to_owned() } else { value.to_string() };
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}
