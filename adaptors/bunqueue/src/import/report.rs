//! The import report: how many items of each kind were imported or skipped, and why.

use std::fmt::Write as _;

use crate::limits::IMPORT_REASONS_MAX;

#[derive(Debug, Default)]
pub(super) struct Report(Vec<(&'static str, Count)>);

#[derive(Debug, Default)]
struct Count {
    imported: usize,
    existing: usize,
    /// Each skip reason, with its count and the first affected id.
    skipped: Vec<(String, usize, String)>,
}

impl Report {
    fn entry(&mut self, kind: &'static str) -> &mut Count {
        let index = self.0.iter().position(|(key, _)| *key == kind).unwrap_or_else(|| {
            self.0.push((kind, Count::default()));
            self.0.len() - 1
        });
        &mut self.0[index].1
    }

    /// Counts items that were imported, and items that already existed.
    pub(super) fn add(&mut self, kind: &'static str, imported: usize, existing: usize) {
        let count = self.entry(kind);
        (count.imported, count.existing) = (count.imported + imported, count.existing + existing);
    }

    /// Counts a skipped item.
    pub(super) fn skip(&mut self, kind: &'static str, id: &str, reason: &str) {
        let skipped = &mut self.entry(kind).skipped;
        let is_new = skipped.iter().all(|(key, ..)| key != reason);
        let reason = if is_new && skipped.len() >= IMPORT_REASONS_MAX { "other reasons" } else { reason };
        match skipped.iter_mut().find(|(key, ..)| key == reason) {
            Some((_, count, _)) => *count += 1,
            None => skipped.push((reason.to_owned(), 1, id.to_owned())),
        }
    }

    /// Formats one line per kind.
    pub(super) fn lines(&self) -> Vec<String> {
        if self.0.is_empty() {
            return vec!["there is nothing to import".to_owned()];
        }
        let line = |(kind, count): &(&str, Count)| {
            let mut line = format!("{kind}: {} imported", count.imported);
            if count.existing > 0 {
                let _ = write!(line, ", {} skipped: already present", count.existing);
            }
            for (reason, count, first) in &count.skipped {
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
    fn report_has_one_line_per_kind_with_reasons() {
        let mut report = Report::default();
        assert_eq!(report.lines(), ["there is nothing to import"]);
        report.add("waiting", 3, 0);
        report.add("delayed", 0, 2);
        report.skip("waiting", "a", "too large");
        report.skip("waiting", "b", "too large");
        report.add("waiting", 1, 0);
        assert_eq!(
            report.lines(),
            [
                "waiting: 4 imported, 2 skipped: too large (first: 'a')",
                "delayed: 0 imported, 2 skipped: already present"
            ]
        );
    }
}
