//! Reads the data of `framegate pub` as editors and shells save it, and finds likely mistakes in it.

use std::io::{BufRead, Cursor, Error, Read as _, Result};

use framegate_adaptor_api::internal::{decode_text, strip_byte_order_mark};
use serde::de::IgnoredAny;

use super::input::INPUT_BYTES_MAX;

/// Converts UTF-16 to UTF-8. Any other input stays a stream, so that each line can be published as it arrives.
///
/// UTF-16 is read to its end, so that a damaged file publishes nothing.
pub(super) fn decode_lines(mut input: impl BufRead) -> Result<impl BufRead> {
    let mut start = Vec::new();
    let mut limited = (&mut input).take(INPUT_BYTES_MAX + 1);
    limited.read_until(b'\n', &mut start)?;
    let is_utf16 = matches!(start[..], [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]);
    if is_utf16 {
        limited.read_to_end(&mut start)?;
    }
    if limited.limit() == 0 {
        return Err(Error::other(format!("a line or a UTF-16 file is longer than {INPUT_BYTES_MAX} bytes")));
    }
    if is_utf16 {
        start = decode_text(&start)?.into_bytes();
    }
    // A terminal would wait for more input after its end.
    let rest = input.take(if start.contains(&b'\n') { u64::MAX } else { 0 });
    Ok(Cursor::new(start).chain(rest))
}

/// Removes the line end and a byte order mark, which concatenated files have on later lines too.
pub(super) fn line_data(line: &[u8]) -> &[u8] {
    let data = strip_byte_order_mark(line);
    let data = data.strip_suffix(b"\n").unwrap_or(data);
    data.strip_suffix(b"\r").unwrap_or(data)
}

pub(super) fn is_json(data: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(data).is_ok()
}

/// Returns whether a line is not JSON, and has a quoted first cell or several cells.
pub(super) fn looks_like_csv(line: &[u8]) -> bool {
    // In prose, a space follows a comma or a semicolon.
    let has_separator = line.windows(2).any(|pair| b",;\t".contains(&pair[0]) && pair[1] != b' ');
    (has_separator || line.starts_with(b"\"")) && !is_json(line)
}

/// Describes why the data of one event is probably not what its sender meant. The text follows a subject such as
/// "line 3".
pub(super) fn mistake(data: &[u8]) -> Option<String> {
    let Ok(text) = str::from_utf8(data).map(str::trim) else {
        return Some(
            "is not UTF-8 text; save the file as UTF-8, or pass --content-type for binary data".to_owned(),
        );
    };
    let error = serde_json::from_slice::<IgnoredAny>(data).err()?;
    let lines = || text.lines().filter(|line| !line.trim().is_empty());
    // A log line such as `[INFO] ready` also starts with a bracket.
    let is_array = text.strip_prefix('[').is_some_and(|rest| {
        error.is_eof() || rest.ends_with(']') || rest.trim_start().starts_with(['{', '[', '"'])
    });
    if lines().nth(1).is_some() && lines().all(|line| is_json(line.as_bytes())) {
        Some("is published as one text event; pass --lines for one event per line".to_owned())
    } else if matches!(text, "[" | "{") {
        Some(
            "starts indented JSON; put each event on one line with `jq -c`, or pass `-` instead of --lines"
                .to_owned(),
        )
    } else if is_array || text.trim_start_matches('\'').starts_with('{') {
        Some(format!(
            "looks like JSON, but is invalid ({error}); correct it, or pass --content-type text/plain"
        ))
    } else if text.starts_with("```") || text.starts_with("//") {
        Some("starts with a code fence or a comment; remove it, or pass --content-type text/plain".to_owned())
    } else {
        None
    }
}
