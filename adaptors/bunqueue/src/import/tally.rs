//! The import report: how many items of each kind were imported or skipped, and why.

use std::fmt::Write as _;

use crate::limits::IMPORT_REASONS_MAX;

#[derive(Debug, Default)]
pub(super) struct Tally(Vec<(&'static str, Count)>);

#[derive(Debug, Default)]
struct Count {
    came: usize,
    known: usize,
    /// Each skip reason, with its count and the first affected id.
    refused: Vec<(String, usize, String)>,
}

impl Tally {
    fn of(&mut self, what: &'static str) -> &mut Count {
        let at = self.0.iter().position(|(own, _)| *own == what).unwrap_or_else(|| {
            self.0.push((what, Count::default()));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }

    /// Counts items that were imported, and items that already existed.
    pub(super) fn add(&mut self, what: &'static str, came: usize, known: usize) {
        let count = self.of(what);
        (count.came, count.known) = (count.came + came, count.known + known);
    }

    /// Counts a skipped item.
    pub(super) fn refuse(&mut self, what: &'static str, id: &str, reason: &str) {
        let refused = &mut self.of(what).refused;
        let is_new = refused.iter().all(|(own, ..)| own != reason);
        let reason = if is_new && refused.len() >= IMPORT_REASONS_MAX { "other reasons" } else { reason };
        match refused.iter_mut().find(|(own, ..)| own == reason) {
            Some((_, count, _)) => *count += 1,
            None => refused.push((reason.to_owned(), 1, id.to_owned())),
        }
    }

    /// Formats one line per kind.
    pub(super) fn lines(&self) -> Vec<String> {
        if self.0.is_empty() {
            return vec!["there is nothing to import".to_owned()];
        }
        let line = |(what, count): &(&str, Count)| {
            let mut line = format!("{what}: {} imported", count.came);
            if count.known > 0 {
                let _ = write!(line, ", {} skipped: already present", count.known);
            }
            for (reason, count, first) in &count.refused {
                let _ = write!(line, ", {count} skipped: {reason} (first: '{first}')");
            }
            line
        };
        self.0.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_line_with_the_reasons() {
        let mut tally = Tally::default();
        assert_eq!(tally.lines(), ["there is nothing to import"]);
        tally.add("waiting", 3, 0);
        tally.add("delayed", 0, 2);
        tally.refuse("waiting", "a", "too large");
        tally.refuse("waiting", "b", "too large");
        tally.add("waiting", 1, 0);
        assert_eq!(
            tally.lines(),
            [
                "waiting: 4 imported, 2 skipped: too large (first: 'a')",
                "delayed: 0 imported, 2 skipped: already present"
            ]
        );
    }
}
