//! Framing of TCP packages.
//!
//! | Field | Bytes | Content |
//! |---|---|---|
//! | magic | 9 | `EventMesh` |
//! | version | 4 | `0000` |
//! | length | 4 | big-endian: 8 + h + b in generation A, 13 + h + b in generation B |
//! | header length | 4 | big-endian: h |
//! | header | h | JSON |
//! | body | b | JSON or empty; generation A writes `null` for an empty body |
//!
//! In both generations, a package takes 21 + h + b bytes.

use bytes::{BufMut as _, BytesMut};
use serde::de::IgnoredAny;

use crate::limits::{HEADER_BYTES_MAX, LENGTH_MAX};

const MAGIC: &[u8; 9] = b"EventMesh";
const VERSION: &[u8; 4] = b"0000";
/// Bytes before the header.
const PREFIX_BYTES: usize = 21;

/// The wire generation, which determines the overhead that the length field includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Generation {
    /// SDKs and servers up to 1.8, and the Go and C SDKs.
    A,
    /// Version 1.9 and later.
    B,
}

impl Generation {
    fn overhead(self) -> usize {
        match self {
            Self::A => 8,
            Self::B => 13,
        }
    }
}

/// The result of decoding one package.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decoded<'a> {
    Complete {
        header: &'a [u8],
        body: &'a [u8],
        generation: Generation,
        /// The total size of the package.
        consumed: usize,
    },
    /// The input must be at least `need` bytes long to make progress.
    Partial { need: usize },
}

/// A framing error, which closes the connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PackageError {
    #[error("byte {offset} of the package is {actual:#04x}; it must begin with EventMesh0000")]
    Magic { offset: usize, actual: u8 },
    #[error("package length {0} exceeds {LENGTH_MAX}")]
    Length(usize),
    #[error("invalid header length {actual}: expected 1 to {max}")]
    Header { actual: usize, max: usize },
}

/// Decodes the next package, failing as early as the input allows.
///
/// `generation` is `None` for a connection's first package. It is then inferred from the lengths or, if they
/// are ambiguous, from whether the shorter body is valid JSON.
pub(crate) fn next_package(
    input: &[u8],
    generation: Option<Generation>,
) -> Result<Decoded<'_>, PackageError> {
    let mut start = input.iter().zip(MAGIC.iter().chain(VERSION)).enumerate();
    if let Some((offset, (actual, _))) = start.find(|(_, (actual, expected))| actual != expected) {
        return Err(PackageError::Magic { offset, actual: *actual });
    }
    let number = |offset: usize| {
        let bytes = input.get(offset..offset + 4).and_then(|bytes| bytes.try_into().ok());
        bytes.map(|bytes| u32::from_be_bytes(bytes) as usize)
    };
    let Some(length) = number(13) else { return Ok(Decoded::Partial { need: PREFIX_BYTES }) };
    if length > LENGTH_MAX {
        return Err(PackageError::Length(length));
    }
    let Some(header_bytes) = number(17) else { return Ok(Decoded::Partial { need: PREFIX_BYTES }) };
    let overhead = generation.unwrap_or(Generation::A).overhead();
    let max = length.saturating_sub(overhead).min(HEADER_BYTES_MAX);
    if header_bytes == 0 || header_bytes > max {
        return Err(PackageError::Header { actual: header_bytes, max });
    }
    let body_at = PREFIX_BYTES + header_bytes;
    let end = |generation: Generation| PREFIX_BYTES + length - generation.overhead();
    let generation = match generation {
        Some(generation) => generation,
        None if end(Generation::B) < body_at => Generation::A,
        None if end(Generation::B) == body_at => Generation::B,
        None => match input.get(body_at..end(Generation::B)) {
            None => return Ok(Decoded::Partial { need: end(Generation::B) }),
            Some(body) if serde_json::from_slice::<IgnoredAny>(body).is_ok() => Generation::B,
            Some(_) => Generation::A,
        },
    };
    let consumed = end(generation);
    match (input.get(PREFIX_BYTES..body_at), input.get(body_at..consumed)) {
        (Some(header), Some(body)) => Ok(Decoded::Complete { header, body, generation, consumed }),
        _ => Ok(Decoded::Partial { need: consumed }),
    }
}

/// The package exceeds the maximum length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooLarge;

/// Writes a package. `header` and `body` append their parts, and `body` returns whether there is one.
///
/// On error, the buffer is unchanged.
pub(crate) fn put_package(
    buffer: &mut BytesMut,
    generation: Generation,
    header: impl FnOnce(&mut BytesMut),
    body: impl FnOnce(&mut BytesMut) -> bool,
) -> Result<(), TooLarge> {
    let start = buffer.len();
    buffer.put_slice(MAGIC);
    buffer.put_slice(VERSION);
    buffer.put_u64(0);
    header(buffer);
    let header_bytes = buffer.len() - start - PREFIX_BYTES;
    if !body(buffer) && generation == Generation::A {
        buffer.put_slice(b"null");
    }
    let length = buffer.len() - start - PREFIX_BYTES + generation.overhead();
    if length > LENGTH_MAX || header_bytes > HEADER_BYTES_MAX {
        buffer.truncate(start);
        return Err(TooLarge);
    }
    let lengths = (length as u64) << 32 | header_bytes as u64;
    if let Some(field) = buffer.get_mut(start + 13..start + PREFIX_BYTES) {
        field.copy_from_slice(&lengths.to_be_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::codec::header::Header;

    const VECTORS: &str = include_str!("../../../../tests/vectors/eventmesh/tcp-packages.json");

    fn vectors(list: &str) -> Vec<(String, Vec<u8>, Value)> {
        let file: Value = serde_json::from_str(VECTORS).unwrap();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        let read = |vector: &Value| {
            let hex = vector["hex"].as_str().unwrap().as_bytes();
            (vector["name"].as_str().unwrap().to_owned(), hex.chunks(2).map(byte).collect(), vector.clone())
        };
        file[list].as_array().unwrap().iter().map(read).collect()
    }

    fn generation(vector: &Value) -> Generation {
        if vector["generation"] == "A" { Generation::A } else { Generation::B }
    }

    /// Feeds one more byte at a time until a package is complete.
    fn decode_incrementally(bytes: &[u8]) -> (Vec<u8>, Vec<u8>, Generation, usize) {
        for end in 0..=bytes.len() {
            match next_package(&bytes[..end], None).unwrap() {
                Decoded::Partial { need } => assert!(need > end && need <= bytes.len(), "{need} at {end}"),
                Decoded::Complete { header, body, generation, consumed } => {
                    return (header.to_vec(), body.to_vec(), generation, consumed);
                }
            }
        }
        panic!("the package never completed");
    }

    #[test]
    fn recorded_packages_round_trip() {
        let vectors = vectors("packages");
        assert_eq!(vectors.len(), 40);
        for (name, bytes, vector) in &vectors {
            let (header, body, detected, consumed) = decode_incrementally(bytes);
            assert_eq!((detected, consumed), (generation(vector), bytes.len()), "{name}");
            assert_eq!(header, vector["header_json"].as_str().unwrap().as_bytes(), "{name}");
            assert_eq!(body, vector["body_json"].as_str().unwrap_or_default().as_bytes(), "{name}");
            assert!(Header::parse(&header).is_ok(), "{name}");
            let mut encoded = BytesMut::new();
            let has_body = !body.is_empty() && body != b"null";
            put_package(
                &mut encoded,
                detected,
                |buffer| buffer.put_slice(&header),
                |buffer| {
                    buffer.put_slice(if has_body { &body } else { b"" });
                    has_body
                },
            )
            .unwrap();
            assert_eq!(&encoded[..], &bytes[..], "{name}");
        }
        println!("tcp-packages.json: {} of {}", vectors.len(), vectors.len());
    }

    #[test]
    fn decodes_concatenated_packages() {
        for expected in [Generation::A, Generation::B] {
            let packages: Vec<_> =
                vectors("packages").into_iter().filter(|v| generation(&v.2) == expected).collect();
            let stream: Vec<u8> = packages.iter().flat_map(|(_, bytes, _)| bytes.clone()).collect();
            let mut offset = 0;
            let mut detected = None;
            let mut count = 0;
            while offset < stream.len() {
                let Ok(Decoded::Complete { generation, consumed, .. }) =
                    next_package(&stream[offset..], detected)
                else {
                    panic!("at {offset}");
                };
                detected = Some(generation);
                offset += consumed;
                count += 1;
            }
            assert_eq!((count, detected), (packages.len(), Some(expected)));
        }
    }

    #[test]
    fn rejects_invalid_framing_without_waiting() {
        let vectors = vectors("edge");
        let count = vectors.len();
        for (name, bytes, vector) in vectors {
            let decoded = next_package(&bytes, None);
            if !vector["expect"].as_str().is_some_and(|expect| expect.starts_with("close")) {
                assert!(matches!(decoded, Ok(Decoded::Complete { .. })), "{name}: {decoded:?}");
                continue;
            }
            let refused = match decoded {
                Err(_) => true,
                Ok(Decoded::Complete { header, .. }) => Header::parse(header).is_err(),
                Ok(Decoded::Partial { .. }) => false,
            };
            assert!(refused, "{name}");
        }
        println!("tcp-packages.json, edge cases: {count} of {count}");
        let oversized = [b"EventMesh0000".as_slice(), &[0, 0x40, 0, 1, 0, 0, 0, 9]].concat();
        assert_eq!(next_package(&oversized, None), Err(PackageError::Length(LENGTH_MAX + 1)));
        let largest = [b"EventMesh0000".as_slice(), &[0, 0x40, 0, 0, 0, 0, 0, 9]].concat();
        assert!(matches!(next_package(&largest, Some(Generation::A)), Ok(Decoded::Partial { .. })));
    }

    #[test]
    fn oversized_package_leaves_the_buffer_unchanged() {
        let mut buffer = BytesMut::from(&b"before"[..]);
        let write = |buffer: &mut BytesMut, bytes: usize| {
            let put = |buffer: &mut BytesMut| {
                buffer.put_bytes(b' ', bytes);
                true
            };
            put_package(buffer, Generation::B, |buffer| buffer.put_slice(b"{}"), put)
        };
        assert_eq!(write(&mut buffer, LENGTH_MAX - 13 - 2 + 1), Err(TooLarge));
        assert_eq!(&buffer[..], b"before");
        assert_eq!(write(&mut buffer, LENGTH_MAX - 13 - 2), Ok(()));
    }
}
