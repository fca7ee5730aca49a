//! WebSocket compression (`permessage-deflate`, RFC 7692).
//!
//! Each message is compressed on its own, so an idle connection holds no compression state. A topic's event is
//! compressed once, and [`Frames`](super::frames::Frames) splices the result into each subscriber's message.

use std::cell::Cell;
use std::io;

use axum::http::{HeaderMap, HeaderValue, header};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use tungstenite::Error;
use tungstenite::error::CapacityError;

/// The response to an acceptable offer.
const ACCEPTED: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
/// The response if the offer names the server's window, which the response must then repeat.
const ACCEPTED_WITH_WINDOW: &str =
    "permessage-deflate; server_no_context_takeover; client_no_context_takeover; server_max_window_bits=15";
/// The end of a flushed stream, which is not transmitted.
const TRAILER: [u8; 4] = [0, 0, 0xff, 0xff];
/// Smaller messages gain too little.
const COMPRESSED_BYTES_MIN: usize = 256;
/// How far back a block can refer.
const WINDOW_BYTES: usize = 32 * 1024;
/// The limit on the final blocks of a message, each of which costs a new decompressor.
const FINAL_BLOCKS_MAX: usize = 64;
/// The input of one step, after which the overhead is checked.
const STEP_BYTES_MAX: usize = 4096;
/// The input may be at most twice its output plus this. An empty block takes ten bits and rebuilds the
/// decompressor's tables, so the size limit alone would allow millions of them.
const OVERHEAD_BYTES_MAX: usize = 4096;

/// Returns the response header for the first offer that the server can accept.
pub(super) fn negotiate(headers: &HeaderMap) -> Option<HeaderValue> {
    let lines = headers.get_all(header::SEC_WEBSOCKET_EXTENSIONS).iter();
    let mut offers = lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
    offers.find_map(accept).map(HeaderValue::from_static)
}

fn accept(offer: &str) -> Option<&'static str> {
    let mut parts = offer.split(';').map(str::trim);
    parts.next().filter(|name| name.eq_ignore_ascii_case("permessage-deflate"))?;
    let mut seen = Vec::new();
    parts.try_fold(ACCEPTED, |response, parameter| {
        let (name, value) = match parameter.split_once('=') {
            Some((name, value)) => (name.trim(), Some(value.trim().trim_matches('"'))),
            None => (parameter, None),
        };
        if seen.contains(&name) {
            return None;
        }
        seen.push(name);
        match (name, value) {
            (
                "server_no_context_takeover" | "client_no_context_takeover" | "client_max_window_bits",
                None,
            )
            | ("client_max_window_bits", Some("8" | "9" | "10" | "11" | "12" | "13" | "14" | "15")) => {
                Some(response)
            }
            // The compressor has only this window size.
            ("server_max_window_bits", Some("15")) => Some(ACCEPTED_WITH_WINDOW),
            _ => None,
        }
    })
}

thread_local! {
    /// A compressor is expensive to create, so each thread keeps one.
    static COMPRESSOR: Cell<Option<Compress>> = const { Cell::new(None) };
}

/// Returns deflate blocks that end at a byte boundary, or `None` if `data` should be sent as it is.
pub(super) fn compress_part(data: &[u8]) -> Option<Vec<u8>> {
    if data.len() < COMPRESSED_BYTES_MIN {
        return None;
    }
    let mut compressor = COMPRESSOR.take().unwrap_or_else(|| Compress::new(Compression::fast(), false));
    let mut output = Vec::with_capacity(data.len());
    let result = compressor.compress_vec(data, &mut output, FlushCompress::Sync);
    // A full buffer means that the output is incomplete, or no smaller than the input.
    let is_complete =
        result.is_ok() && compressor.total_in() == data.len() as u64 && output.len() < data.len();
    compressor.reset();
    COMPRESSOR.set(Some(compressor));
    (is_complete && output.ends_with(&TRAILER)).then_some(output)
}

/// Returns the compressed message, or `None` if it should be sent as it is.
pub(super) fn compress(message: &[u8]) -> Option<Vec<u8>> {
    let mut output = compress_part(message)?;
    output.truncate(output.len() - TRAILER.len());
    Some(output)
}

#[derive(Debug, thiserror::Error)]
#[error("compressed data is invalid")]
pub(super) struct InvalidDeflate;

fn invalid() -> Error {
    Error::Io(io::Error::new(io::ErrorKind::InvalidData, InvalidDeflate))
}

/// Decompresses a message into at most `bytes_max` bytes.
pub(super) fn decompress(mut message: &[u8], bytes_max: usize) -> Result<Vec<u8>, Error> {
    let mut output = Vec::new();
    let wire_bytes = message.len();
    // Further blocks may follow a final one (section 7.2.1). A single zero starts the trailer's empty block.
    for _ in 0..FINAL_BLOCKS_MAX {
        message = inflate(message, wire_bytes, &mut output, bytes_max)?;
        if matches!(message, [] | [0]) {
            return Ok(output);
        }
    }
    Err(invalid())
}

/// Appends the blocks up to the next final one to `output`, and returns the rest of the message.
/// `wire_bytes` is the size of the whole message.
fn inflate<'a>(
    message: &'a [u8],
    wire_bytes: usize,
    output: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<&'a [u8], Error> {
    let mut decompressor = decompressor_after(output).ok_or_else(invalid)?;
    for (mut input, is_trailer) in [(message, false), (&TRAILER[..], true)] {
        loop {
            if output.len() == output.capacity() {
                output.reserve_exact(output.len().max(1024).min(bytes_max + 1 - output.len()));
            }
            let before = (decompressor.total_in(), output.len());
            let step = &input[..input.len().min(STEP_BYTES_MAX)];
            let status = decompressor.decompress_vec(step, output, FlushDecompress::None);
            input = &input[(decompressor.total_in() - before.0) as usize..];
            if output.len() > bytes_max {
                let size = output.len();
                let max_size = bytes_max;
                return Err(Error::Capacity(CapacityError::MessageTooLong { size, max_size }));
            }
            // While the buffer is full, the decompressor may hold more output.
            let consumed = wire_bytes - if is_trailer { 0 } else { input.len() };
            if output.len() < output.capacity() && consumed > 2 * output.len() + OVERHEAD_BYTES_MAX {
                return Err(invalid());
            }
            match status.map_err(|_| invalid())? {
                Status::StreamEnd if !is_trailer => return Ok(input),
                Status::StreamEnd => break,
                _ if input.is_empty() && output.len() < output.capacity() => break,
                _ if before == (decompressor.total_in(), output.len()) => return Err(invalid()),
                _ => {}
            }
        }
    }
    Ok(&[])
}

/// Returns a decompressor whose blocks may refer to `earlier` output. The backend cannot set a dictionary, so
/// it reads that output as a stored block.
fn decompressor_after(earlier: &[u8]) -> Option<Decompress> {
    let mut decompressor = Decompress::new(false);
    if !earlier.is_empty() {
        let window = &earlier[earlier.len().saturating_sub(WINDOW_BYTES)..];
        let len = window.len() as u16;
        let block = [&[0][..], &len.to_le_bytes(), &(!len).to_le_bytes(), window].concat();
        let mut discarded = Vec::with_capacity(window.len() + 1);
        decompressor.decompress_vec(&block, &mut discarded, FlushDecompress::None).ok()?;
        if discarded.len() < window.len() {
            return None;
        }
    }
    Some(decompressor)
}
