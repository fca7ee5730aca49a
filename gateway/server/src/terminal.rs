//! Keeps the text of clients from controlling the terminal that shows it.

use std::borrow::Cow;
use std::fmt::Display;

use crate::stderr;

/// Returns whether `c` could move the cursor, break a line or reorder text.
fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes one value of a text line, including its line breaks.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes finished output, except its line feeds and tabs. The escapes are those of JSON, where the affected
/// characters occur only in strings, so a JSON document keeps its value.
pub(crate) fn sanitize(output: &str) -> Cow<'_, str> {
    let needs_escape = |c: char| is_unsafe(c) && !matches!(c, '\n' | '\t');
    if !output.contains(needs_escape) {
        return Cow::Borrowed(output);
    }
    let mut sanitized = String::with_capacity(output.len());
    for c in output.chars() {
        if needs_escape(c) {
            sanitized += &format!("\\u{:04x}", u32::from(c));
        } else {
            sanitized.push(c);
        }
    }
    Cow::Owned(sanitized)
}

/// Writes sanitized text to standard error. A closed stream must not change the result of a command.
pub(crate) fn write_stderr(text: &str) {
    stderr::write(sanitize(text).as_bytes());
}

/// Prints a message to standard error.
pub(crate) fn report(message: impl Display) {
    write_stderr(&format!("framegate: {message}\n"));
}

/// Prints a warning to standard error.
pub(crate) fn warn(message: impl Display) {
    report(format_args!("warning: {message}"));
}
