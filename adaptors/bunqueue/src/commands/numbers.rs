//! Reads numbers from loosely typed input, and validates the numeric options of a job as bunqueue does.

use super::fields::{CommandError, Fields, Range};
use crate::codec::Item;
use crate::limits::{BACKOFF_CAP_MS_MAX, DURATION_MS_MAX, GROUP_PRIORITY_MAX, SAFE_INTEGER_MAX};

/// Returns the value of a number, or of a plain decimal string such as `" -2.5 "`.
pub(crate) fn numeric(item: Item<'_>) -> Option<f64> {
    match item {
        Item::Int(number) => Some(number as f64),
        Item::Float(number) | Item::BigInt(number) => Some(number),
        Item::Text(text) => {
            let text = text.trim_matches([' ', '\t', '\n', '\r']);
            let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
            let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
            digits.splitn(2, '.').all(is_digits).then(|| text.parse().ok())?
        }
        _ => None,
    }
}

/// Converts a string like JavaScript's `Number`. Returns `None` where that gives NaN.
pub(super) fn javascript_number(text: &str) -> Option<f64> {
    let text = text.trim();
    let radix = match text.as_bytes() {
        [] => return Some(0.0),
        [b'0', b'x' | b'X', b'0'..=b'f', ..] => 16,
        [b'0', b'o' | b'O', b'0'..=b'f', ..] => 8,
        [b'0', b'b' | b'B', b'0'..=b'f', ..] => 2,
        _ => {
            // Rust also parses words such as "inf" and "nan".
            let unsigned = text.trim_start_matches(['-', '+']);
            let is_word = unsigned.starts_with(char::is_alphabetic) && unsigned != "Infinity";
            return text.parse().ok().filter(|_| !is_word);
        }
    };
    u128::from_str_radix(&text[2..], radix).ok().map(|number| number as f64)
}

/// Rounds a duration to whole milliseconds, from zero to `DURATION_MS_MAX`.
pub(crate) fn duration_ms(ms: f64) -> u64 {
    ms.round().min(DURATION_MS_MAX as f64) as u64
}

/// Rounds a priority, saturating at the bounds of the broker's type.
pub(crate) fn priority(number: f64) -> i32 {
    number.round() as i32
}

/// The command that contains the options, which determines how an error names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OptionSource {
    Push,
    Flow,
    Schedule,
}

/// Checks the numeric options of a new job, in bunqueue's order.
pub(crate) fn check_numeric_options(fields: &Fields<'_>, source: OptionSource) -> Result<(), CommandError> {
    if fields.item("groupId").is_none() {
        fields.numeric_in("priority", "priority", Range::ANY)?;
    } else if fields.numeric_in("priority", "priority", Range::integers(0, GROUP_PRIORITY_MAX)).is_err() {
        return Err(format!("group.priority must be between 0 and {GROUP_PRIORITY_MAX}").into());
    }
    check_attempt_options(fields, source).map_err(|error| match source {
        OptionSource::Schedule => format!("jobOptions.{error}").into(),
        OptionSource::Push | OptionSource::Flow => error,
    })?;
    let timestamps = Range { min: Some(-DURATION_MS_MAX), ..Range::up_to(DURATION_MS_MAX) };
    fields.numeric_in("timestamp", "timestamp", timestamps)?;
    for name in ["stackTraceLimit", "keepLogs", "sizeLimit"] {
        fields.numeric_in(name, name, Range::ANY)?;
    }
    if fields.numeric_in("groupMaxSize", "groupMaxSize", Range::integers(1, SAFE_INTEGER_MAX)).is_err() {
        return Err("group.maxSize must be a positive safe integer".into());
    }
    if let Some(Item::Map(dedup)) = fields.item("dedup") {
        Fields::checked(dedup)?.numeric_in("ttl", "dedup.ttl", Range::ANY)?;
    }
    fields.numeric_in("debounceTtl", "debounceTtl", Range::ANY).map(drop)
}

/// Checks the options that say when and how often a job runs. A schedule has them in `jobOptions`.
fn check_attempt_options(fields: &Fields<'_>, source: OptionSource) -> Result<(), CommandError> {
    fields.numeric_in("delay", "delay", Range::ANY)?;
    fields.numeric_in("timeout", "timeout", Range::NON_NEGATIVE)?;
    // An infinite number of attempts is allowed.
    if fields.item("maxAttempts").is_some() && fields.numeric("maxAttempts").is_none() {
        let label = if source == OptionSource::Flow { "attempts" } else { "maxAttempts" };
        return Err(format!("{label} must be a number").into());
    }
    if let Some(Item::Map(backoff)) = fields.item("backoff") {
        let backoff = Fields::checked(backoff)?;
        backoff.numeric_in("delay", "backoff.delay", Range::NON_NEGATIVE)?;
        backoff.numeric_in("maxDelay", "backoff.maxDelay", Range::up_to(BACKOFF_CAP_MS_MAX))?;
    } else {
        fields.numeric_in("backoff", "backoff", Range::NON_NEGATIVE)?;
    }
    fields.numeric_in("ttl", "ttl", Range::NON_NEGATIVE)?;
    fields.numeric_in("stallTimeout", "stallTimeout", Range::ANY).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_decimal_strings_are_numeric() {
        let read = |text| numeric(Item::Text(text));
        assert_eq!(["3", " -2.5\n", "+007"].map(read), [Some(3.0), Some(-2.5), Some(7.0)]);
        assert_eq!(["", "1e3", ".5", "5.", "1.2.3", "--1", "0x10", "5ms", "NaN"].map(read), [None; 9]);
    }

    #[test]
    fn strings_convert_as_in_javascript() {
        let numbers = [" 1e1 ", "", ".5", "0x10", "0b11", "-Infinity"].map(javascript_number);
        assert_eq!(numbers, [10.0, 0.0, 0.5, 16.0, 3.0, f64::NEG_INFINITY].map(Some));
        assert_eq!(["50%", "inf", "NaN", "0x", "0x+1", "-0x1", "é"].map(javascript_number), [None; 7]);
    }
}
