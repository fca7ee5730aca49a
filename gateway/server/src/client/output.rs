//! Formats JSON values as tables and text that is safe to print on a terminal.

use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use bytesize::ByteSize;
use console::measure_text_width;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::exit::{Exit, FatalError};
pub(super) use crate::terminal::escape;
use crate::terminal::sanitize;

/// The heading, value and format of a column of rows of type `T`.
pub(super) type Column<T> = (&'static str, fn(&T) -> Value, Format);
pub(super) type Columns<T> = [Column<T>];

/// How a value is shown. A missing value is always `-`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Left,
    Right,
    /// A regular expression, in quotes if it is empty.
    Pattern,
    /// Bytes, with a binary unit.
    Size,
    /// Milliseconds, as a duration.
    Elapsed,
    /// Like `Elapsed`, without rounding to seconds.
    Interval,
    /// Unix milliseconds, as an RFC 3339 time.
    Time,
}

impl Format {
    pub(super) fn apply(self, value: &Value) -> String {
        match (self, value.as_u64()) {
            (Self::Size, Some(bytes)) => ByteSize(bytes).to_string(),
            (Self::Interval, Some(ms)) if !ms.is_multiple_of(1000) => format!("{ms}ms"),
            (Self::Elapsed | Self::Interval, Some(ms)) => elapsed(ms),
            (Self::Time, Some(ms)) => jiff::Timestamp::from_second((ms / 1000).cast_signed())
                .map_or_else(|_| ms.to_string(), |time| time.to_string()),
            (Self::Pattern, _) if value == "" => "\"\"".to_owned(),
            _ if value == "" => "-".to_owned(),
            _ => text(value),
        }
    }

    fn is_right_aligned(self) -> bool {
        matches!(self, Self::Right | Self::Size | Self::Elapsed)
    }
}

/// Formats a duration in whole seconds. Days are the largest unit, because months vary in length.
fn elapsed(ms: u64) -> String {
    const DAY_S: u64 = 24 * 3600;
    let rest = humantime::format_duration(Duration::from_secs(ms / 1000 % DAY_S));
    match ms / 1000 / DAY_S {
        0 => rest.to_string(),
        days => format!("{days}d {rest}").trim_end_matches(" 0s").to_owned(),
    }
}

/// Formats a JSON value for display: a string without quotes, and a list of scalars with commas.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => escape(text),
        Value::Object(members) if members.is_empty() => "-".to_owned(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) if items.iter().all(|item| item.is_string() || item.is_number()) => {
            Vec::from_iter(items.iter().map(text)).join(",")
        }
        other => escape(&other.to_string()),
    }
}

/// Formats a count, such as `1 message` or `2 messages`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns the elements of a JSON array, or none for any other value.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Prints the `warnings` of a server's reply to standard error.
pub(super) fn print_warnings(reply: &Value) {
    items(&reply["warnings"]).iter().map(text).for_each(crate::terminal::warn);
}

/// Returns the members of a JSON object, or none for any other value.
pub(super) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Formats a table with a line of headings.
pub(super) fn table<T>(rows: &[T], columns: &Columns<T>) -> Vec<String> {
    let headings = columns.iter().map(|(heading, ..)| (*heading).to_owned()).collect();
    let cells = |row: &T| columns.iter().map(|(_, value, format)| format.apply(&value(row))).collect();
    let lines: Vec<Vec<String>> = std::iter::once(headings).chain(rows.iter().map(cells)).collect();
    let formats: Vec<Format> = columns.iter().map(|(.., format)| *format).collect();
    align(&lines, &formats)
}

/// Pads the cells of each column to the same width.
fn align(lines: &[Vec<String>], formats: &[Format]) -> Vec<String> {
    let width = |column: usize| lines.iter().map(|line| measure_text_width(&line[column])).max().unwrap_or(0);
    let widths: Vec<usize> = (0..formats.len()).map(width).collect();
    let format_row = |line: &Vec<String>| {
        let padded = line.iter().zip(&widths).zip(formats).map(|((cell, width), format)| {
            let padding = " ".repeat(width - measure_text_width(cell));
            if format.is_right_aligned() { format!("{padding}{cell}") } else { format!("{cell}{padding}") }
        });
        Vec::from_iter(padded).join("  ").trim_end().to_owned()
    };
    lines.iter().map(format_row).collect()
}

/// Formats one labelled value of a detail view.
pub(super) fn field(label: &str, value: &str) -> String {
    format!("{:<25} {value}", escape(label))
}

/// Formats the members of one object, one per line. Those without a value are omitted.
pub(super) fn details<T>(object: &T, fields: &Columns<T>) -> Vec<String> {
    let values = fields.iter().map(|(label, value, format)| (label, format.apply(&value(object))));
    values.filter(|(_, value)| value != "-").map(|(label, value)| field(label, &value)).collect()
}

/// Prints one sanitized line. Returns false if the reader has closed the pipe, as `head` does.
pub(crate) fn print_line(line: &str) -> Result<bool, FatalError> {
    let mut out = std::io::stdout().lock();
    match writeln!(out, "{}", sanitize(line)).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(FatalError::failed(format!("cannot write to standard output: {error}"))),
    }
}

/// Prints lines until the reader closes the pipe.
pub(super) fn print_lines(lines: impl IntoIterator<Item = String>) -> Result<Exit, FatalError> {
    for line in lines {
        if !print_line(&line)? {
            break;
        }
    }
    Ok(Exit::Success)
}

/// Removes the line breaks and the indentation of JSON. Its strings cannot contain either.
pub(super) fn one_line(json: &RawValue) -> String {
    json.get().split(['\r', '\n']).map(str::trim_ascii).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Format::{Elapsed, Left, Right};
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_content() {
        let rows = [
            json!({"name": "q", "kind": "x-consistent-hash", "durable": true}),
            json!({"name": "longer", "kind": "topic", "durable": false}),
        ];
        let columns: &Columns<Value> = &[
            ("name", |row| row["name"].clone(), Left),
            ("kind", |row| row["kind"].clone(), Right),
            ("durable", |row| row["durable"].clone(), Right),
            ("alternate", |row| row["alternate"].clone(), Right),
        ];
        let expected = [
            "name                 kind  durable  alternate",
            "q       x-consistent-hash     true          -",
            "longer              topic    false          -",
        ];
        assert_eq!(table(&rows, columns), expected);
        assert_eq!(table(&[], columns), ["name  kind  durable  alternate"]);
    }

    #[test]
    fn durations_are_shown_in_days_at_most() {
        for (ms, expected) in
            [(999_u64, "0s"), (90_000, "1m 30s"), (3_456_000_000, "40d"), (86_410_000, "1d 10s")]
        {
            assert_eq!(Elapsed.apply(&json!(ms)), expected);
        }
    }
}
