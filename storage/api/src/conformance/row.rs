//! Case results and their formatting.

use std::fmt::Write as _;

/// The outcome of a case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The guarantee holds.
    Passed,
    /// The backend does not support the required fault, for the given reason.
    NotApplicable(String),
    /// The backend violated the guarantee, as described.
    Failed(String),
}

/// Result of one case on one backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// Id of the case, as listed.
    pub id: &'static str,
    /// Name of the backend or configuration.
    pub backend: String,
    /// The outcome.
    pub outcome: Outcome,
}

/// Returns the failed rows, plus a failure for each id that did not run on `backend`.
#[must_use]
pub fn failures(ids: &[(&'static str, &str)], backend: &str, rows: &[Row]) -> Vec<Row> {
    let failed = rows.iter().filter(|row| matches!(row.outcome, Outcome::Failed(_))).cloned();
    let missing = ids
        .iter()
        .filter(|(id, _)| !rows.iter().any(|row| row.id == *id && row.backend == backend))
        .map(|(id, _)| Row {
            id,
            backend: backend.to_owned(),
            outcome: Outcome::Failed("listed, but did not run".to_owned()),
        });
    failed.chain(missing).collect()
}

/// Formats the rows as a table.
#[must_use]
pub fn table(rows: &[Row]) -> String {
    let mut out = String::new();
    for row in rows {
        let (status, detail) = match &row.outcome {
            Outcome::Passed => ("passed", ""),
            Outcome::NotApplicable(reason) => ("n/a", reason.as_str()),
            Outcome::Failed(reason) => ("FAILED", reason.as_str()),
        };
        let line = format!("{:<4} {:<16} {status:<7} {detail}", row.id, row.backend);
        let _ = writeln!(out, "{}", line.trim_end());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_result_for_a_listed_id_fails() {
        let rows = [Row { id: "L1", backend: "x".to_owned(), outcome: Outcome::Passed }];
        assert!(failures(&[("L1", "")], "x", &rows).is_empty());
        let missing = failures(&[("L1", ""), ("L2", "")], "x", &rows);
        assert_eq!(missing.iter().map(|row| row.id).collect::<Vec<_>>(), ["L2"]);
        assert_eq!(failures(&[("L1", "")], "y", &rows).len(), 1);
    }
}
