//! Decodes text as editors and shells save it.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

/// The byte order mark of UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Removes the byte order mark that may precede UTF-8 text, such as a JSON body (RFC 8259 8.1).
#[must_use]
pub fn strip_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)
}

/// Reads a UTF-8 file, or a UTF-16 file with a byte order mark. The mark is removed.
///
/// # Errors
/// Fails if the file cannot be read, or has another encoding.
pub fn read_text(path: &Path) -> Result<String> {
    decode_text(&std::fs::read(path)?)
}

/// Decodes the content of a file like [`read_text`].
///
/// # Errors
/// Fails if the content has another encoding. The message does not quote it, because it may be a secret.
pub fn decode_text(bytes: &[u8]) -> Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        return Err(Error::new(ErrorKind::InvalidData, "invalid text encoding; save the file as UTF-8"));
    }
    Ok(text.into_owned())
}
