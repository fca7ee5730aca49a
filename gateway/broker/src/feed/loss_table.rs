//! A bounded table that records, per topic name, the position of the latest event that cannot be replayed. A
//! resuming subscriber looks up its patterns to find out whether it has missed such an event.

use std::collections::BTreeMap;

use crate::topology::pattern_matches;
use crate::types::name::Name;

/// The maximum number of names in a table. Beyond this, the older half is merged into one catch-all entry.
pub(crate) const NAMES_MAX: usize = 4096;

/// Vhost and topic name. `None` is the catch-all entry for names that are not tracked individually.
pub(crate) type LossKey = Option<(Name, Name)>;

#[derive(Debug, Clone, Default)]
pub(crate) struct LossTable<T>(BTreeMap<LossKey, T>);

impl<T: Copy + Ord> LossTable<T> {
    pub(crate) fn get(&self, key: &LossKey) -> Option<T> {
        self.0.get(key).copied()
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&LossKey, T)> {
        self.0.iter().map(|(key, position)| (key, *position))
    }

    /// Records a position for `key`, unless it already has a later one.
    pub(crate) fn raise(&mut self, key: LossKey, position: T) {
        self.0.entry(key).and_modify(|current| *current = position.max(*current)).or_insert(position);
        if self.0.len() > NAMES_MAX {
            let mut positions: Vec<T> = self.0.values().copied().collect();
            let median = *positions.select_nth_unstable(NAMES_MAX / 2).1;
            self.0.retain(|_, position| *position > median);
            self.raise(None, median);
        }
    }

    /// Returns the names that match `pattern` with their positions, and the catch-all entry without a name.
    pub(crate) fn matching(&self, vhost: &Name, pattern: &Name) -> impl Iterator<Item = (Option<&Name>, T)> {
        let prefix = pattern.split(['*', '#']).next().unwrap_or_default().trim_end_matches('.');
        let candidates = self.0.range(Some((vhost.clone(), Name::new(prefix).unwrap_or_default()))..);
        candidates
            .filter_map(|(key, position)| Some((key.as_ref()?, *position)))
            .take_while(move |((key_vhost, name), _)| key_vhost == vhost && name.starts_with(prefix))
            .filter(move |((_, name), _)| pattern_matches(pattern, name))
            .map(|((_, name), position)| (Some(name), position))
            .chain(self.get(&None).map(|position| (None, position)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_evicts_names_but_still_reports_loss() {
        let name = |text: &str| Name::new(text).unwrap();
        let mut table = LossTable::default();
        for n in 0..=NAMES_MAX {
            table.raise(Some((name("/"), name(&format!("t.{n}")))), n);
        }
        assert_eq!(table.iter().len(), NAMES_MAX / 2 + 1);
        let latest = |vhost, pattern| table.matching(&name(vhost), &name(pattern)).map(|(_, n)| n).max();
        assert_eq!(latest("/", "t.7"), Some(NAMES_MAX / 2));
        assert_eq!(latest("/", "t.3000.#"), Some(3000));
        assert_eq!(latest("/", "*.*"), Some(NAMES_MAX));
        assert_eq!(latest("other", "#"), Some(NAMES_MAX / 2));
    }
}
