//! A bounded table of the latest loss per topic name, searched by subscription patterns.

use std::collections::BTreeMap;

use crate::routing::pattern_matches;
use crate::types::name::Name;

/// Names in one table. Beyond this, the older half is merged into one mark without a name.
pub(crate) const NAMES_MAX: usize = 4096;

/// Vhost and topic name. `None` stands for the names that are not tracked individually.
pub(crate) type MarkKey = Option<(Name, Name)>;

#[derive(Debug, Clone, Default)]
pub(crate) struct Marks<T>(BTreeMap<MarkKey, T>);

impl<T: Copy + Ord> Marks<T> {
    pub(crate) fn get(&self, key: &MarkKey) -> Option<T> {
        self.0.get(key).copied()
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&MarkKey, T)> {
        self.0.iter().map(|(key, mark)| (key, *mark))
    }

    /// Sets a key's mark, unless it has a later one.
    pub(crate) fn raise(&mut self, key: MarkKey, mark: T) {
        self.0.entry(key).and_modify(|current| *current = mark.max(*current)).or_insert(mark);
        if self.0.len() > NAMES_MAX {
            let mut marks: Vec<T> = self.0.values().copied().collect();
            let median = *marks.select_nth_unstable(NAMES_MAX / 2).1;
            self.0.retain(|_, mark| *mark > median);
            self.raise(None, median);
        }
    }

    /// The marks that may concern a pattern, including the one without a name.
    pub(crate) fn matching(&self, vhost: &Name, pattern: &Name) -> impl Iterator<Item = T> {
        let prefix = pattern.split(['*', '#']).next().unwrap_or_default().trim_end_matches('.');
        let candidates = self.0.range(Some((vhost.clone(), Name::new(prefix).unwrap_or_default()))..);
        candidates
            .filter_map(|(key, mark)| Some((key.as_ref()?, *mark)))
            .take_while(move |((key_vhost, name), _)| key_vhost == vhost && name.starts_with(prefix))
            .filter_map(move |((_, name), mark)| pattern_matches(pattern, name).then_some(mark))
            .chain(self.get(&None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_evicts_names_but_still_reports_loss() {
        let name = |text: &str| Name::new(text).unwrap();
        let mut marks = Marks::default();
        for n in 0..=NAMES_MAX {
            marks.raise(Some((name("/"), name(&format!("t.{n}")))), n);
        }
        assert_eq!(marks.iter().len(), NAMES_MAX / 2 + 1);
        let latest = |vhost, pattern| marks.matching(&name(vhost), &name(pattern)).max();
        assert_eq!(latest("/", "t.7"), Some(NAMES_MAX / 2));
        assert_eq!(latest("/", "t.3000.#"), Some(3000));
        assert_eq!(latest("/", "*.*"), Some(NAMES_MAX));
        assert_eq!(latest("other", "#"), Some(NAMES_MAX / 2));
    }
}
