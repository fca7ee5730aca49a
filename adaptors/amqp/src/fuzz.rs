//! Fuzzing entry points that check the codec's invariants by panicking. The server never calls them.

use bytes::{BufMut as _, BytesMut};

use crate::codec::{
    ContentHeader, FRAME_OVERHEAD_BYTES, FrameType, Method, ParsedFrame, Properties, Table, TableWriter,
    Value, next_frame, put_frame,
};

const FRAME_BYTES_MAX: usize = 131_072;

/// Decodes and re-encodes a stream of frames. Returns the number of complete frames.
///
/// # Panics
/// If an invariant is violated.
pub fn fuzz_frames(input: &[u8]) -> usize {
    let mut rest = input;
    let mut frames = 0;
    loop {
        match next_frame(rest, FRAME_BYTES_MAX) {
            ParsedFrame::Complete { kind, channel, payload, bytes } => {
                assert_eq!(bytes, payload.len() + FRAME_OVERHEAD_BYTES);
                let (frame, remaining) = rest.split_at(bytes);
                let parsed = next_frame(frame, FRAME_BYTES_MAX);
                assert_eq!(
                    parsed,
                    ParsedFrame::Complete { kind, channel, payload, bytes },
                    "trailing input changed the result"
                );
                let mut encoded = BytesMut::new();
                put_frame(&mut encoded, kind, channel, |out| out.put_slice(payload));
                assert_eq!(encoded, frame, "the frame must round-trip");
                match kind {
                    FrameType::Method => drop(fuzz_method(payload)),
                    FrameType::Header => drop(fuzz_content_header(payload)),
                    FrameType::Body | FrameType::Heartbeat => {}
                }
                rest = remaining;
                frames += 1;
            }
            ParsedFrame::Partial { need } => {
                assert!(need > rest.len(), "{need} bytes are already available");
                assert!(
                    need <= FRAME_BYTES_MAX + FRAME_OVERHEAD_BYTES,
                    "{need} bytes exceed the frame limit"
                );
                return frames;
            }
            ParsedFrame::Invalid(error) => {
                assert!(!error.to_string().is_empty());
                return frames;
            }
        }
    }
}

/// Decodes and re-encodes a method payload. Returns whether it is valid.
///
/// # Panics
/// If an invariant is violated.
pub fn fuzz_method(payload: &[u8]) -> bool {
    match Method::decode(payload) {
        Ok(method) => {
            let mut encoded = BytesMut::new();
            method.encode(&mut encoded);
            // Unused bits are encoded as zeros, so the bytes themselves may differ.
            assert_eq!(encoded.len(), payload.len(), "{method:?}");
            assert_eq!(Method::decode(&encoded), Ok(method), "the method must round-trip");
            for end in 0..payload.len() {
                assert!(Method::decode(&payload[..end]).is_err(), "{method:?} ends at {end}");
            }
            true
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            false
        }
    }
}

/// Reads the payload of a content header. Returns whether it and its properties can be read.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_content_header(payload: &[u8]) -> bool {
    let Ok(header) = ContentHeader::parse(payload) else { return false };
    let Ok(properties) = Properties::parse(header.properties) else { return false };
    let mut encoded = BytesMut::new();
    ContentHeader::put(header.class, header.body_bytes, &mut encoded, |out| properties.put(out));
    let header = ContentHeader::parse(&encoded).expect("an encoded header is valid");
    assert_eq!(Properties::parse(header.properties), Ok(properties), "the properties must round-trip");
    if let Some(headers) = properties.headers {
        assert!(fuzz_table(headers.as_bytes()), "invalid nested table");
    }
    true
}

/// Reads a field table without its length and copies it entry by entry. Returns whether it is a table.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_table(entries: &[u8]) -> bool {
    let Ok(table) = Table::parse(entries) else { return false };
    let mut encoded = BytesMut::new();
    let mut writer = TableWriter::begin(&mut encoded);
    for entry in table.iter() {
        writer.copy(&entry);
        let text = String::from_utf8_lossy(entry.key).into_owned();
        assert!(text.as_bytes() != entry.key || table.get(&text).is_some(), "every key is found");
        check_value(&entry.value);
    }
    writer.end();
    assert_eq!(encoded.get(4..), Some(entries), "entries cover the table");
    true
}

fn check_value(value: &Value<'_>) {
    assert!(!value.type_name().is_empty());
    drop(crate::headers::typed(value));
    match value {
        Value::Array(array) => array.iter().for_each(|value| check_value(&value)),
        Value::Table(table) => assert!(fuzz_table(table.as_bytes()), "invalid nested table"),
        _ => {}
    }
}
