//! Parsers of argument values, and files that commands read.

use std::io::Read;
use std::path::Path;

use framegate_adaptor_api::internal::decode_text;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::config::Unit;
use crate::exit::FatalError;

pub(super) const INPUT_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Parses a size such as `512MiB`. A plain integer is a number of bytes.
pub(super) fn parse_bytes(text: &str) -> Result<u64, String> {
    Unit::Bytes.parse(text)
}

/// Parses a duration such as `7d` into milliseconds. The unit is required, because no flag name implies one.
pub(super) fn parse_ms(text: &str) -> Result<u64, String> {
    if text.trim().parse::<u64>().is_ok_and(|number| number > 0) {
        return Err(format!("expected a unit, such as \"{text}ms\" or \"{text}s\""));
    }
    Unit::Milliseconds.parse(text)
}

/// Parses a count, or `none` as null.
pub(super) fn parse_limit(text: &str) -> Result<Value, &'static str> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(Value::Null);
    }
    text.parse::<u64>().map(Value::from).map_err(|_| "expected a non-negative integer or `none`")
}

/// Parses `NAME=VALUE`.
pub(super) fn parse_pair(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) fn parse_object(text: &str) -> Result<Map<String, Value>, String> {
    serde_json::from_str(text).map_err(|error| format!("expected a JSON object: {error}"))
}

/// Parses an enumerated value that the server validates.
pub(super) fn parse_keyword(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.to_ascii_lowercase())
}

/// Reads a JSON file, or standard input for `-`. The text is kept, so numbers keep every digit.
pub(super) fn read_json(file: &Path) -> Result<Box<RawValue>, FatalError> {
    let source = if file == "-" { "standard input".to_owned() } else { file.display().to_string() };
    let read = || {
        let reader: Box<dyn Read> =
            if file == "-" { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(file)?) };
        let mut bytes = Vec::new();
        if reader.take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > INPUT_BYTES_MAX {
            return Err(std::io::Error::other(format!("larger than {INPUT_BYTES_MAX} bytes")));
        }
        decode_text(&bytes)
    };
    let text = read().map_err(|error| FatalError::usage(format!("cannot read {source}: {error}")))?;
    serde_json::from_str(&text)
        .map_err(|error| FatalError::usage(format!("invalid JSON in {source}: {error}")))
}
