//! Round-trip and validation tests for the JSON format.

use bytes::Bytes;
use framegate_adaptor_api::Egress;
use framegate_broker::{Envelope, HeaderTable, HeaderValue, Name, Origin};
use framegate_frame::{Frame, FrameKind, Limits};
use rand::rngs::SmallRng;
use rand::{RngCore as _, SeedableRng as _};

use super::*;

const HEAD: &str = r#""specversion":"1.0","id":"1","source":"/t","type":"t""#;

fn origin() -> Origin {
    Origin { vhost: Name::from_static("/"), name: Name::from_static("q"), id: 7, seq: 42 }
}

fn encode_with(frame: &Frame, envelope: &Envelope, headers: &HeaderTable) -> String {
    let out = JsonFormat::default().encode(Egress { envelope, frame, origin: &origin(), headers }).unwrap();
    serde_json::from_slice::<&serde_json::value::RawValue>(&out).expect("valid JSON");
    String::from_utf8(out.into()).unwrap()
}

fn encode(frame: &Frame) -> String {
    encode_with(frame, &Envelope::default(), &HeaderTable::default())
}

fn read(extra: &str) -> Result<Event, EventError> {
    read_event(&Bytes::from(format!("{{{HEAD}{}{extra}}}", if extra.is_empty() { "" } else { "," })))
}

fn frame(extra: &str) -> Frame {
    to_frame(&read(extra).unwrap(), &EVENT_LIMITS).unwrap()
}

fn build_frame(attributes: &[(&str, &str)], data: &[u8]) -> Frame {
    Frame::build(FrameKind::Event, attributes.iter().copied(), data, &Limits::GATEWAY).unwrap()
}

#[test]
fn data_round_trips_byte_for_byte() {
    // Input members, frame data, and output members if they differ from the input.
    let rows: [(&str, &[u8], Option<&str>); 22] = [
        (
            r#""data":{"b":1,"a":[1e400,123456789012345678901234567890],"a":2}"#,
            br#"{"b":1,"a":[1e400,123456789012345678901234567890],"a":2}"#,
            None,
        ),
        (r#""data":"abc""#, br#""abc""#, None),
        (r#""data":"\u0041\/""#, br#""\u0041\/""#, None),
        (r#""data":5.0"#, b"5.0", None),
        (r#""data":null"#, b"null", None),
        (r#""data": { "a" : 1 } "#, br#"{ "a" : 1 }"#, Some(r#""data":{ "a" : 1 }"#)),
        (r#""datacontenttype":"application/json","data":"abc""#, br#""abc""#, None),
        (r#""datacontenttype":"application/vnd.x+json; v=1","data":[]"#, b"[]", None),
        (r#""datacontenttype":"application/xml","data":"<a/>""#, b"<a/>", None),
        (r#""datacontenttype":"text/plain","data":"a\"b""#, b"a\"b", None),
        (r#""datacontenttype":"text/plain","data":"""#, b"", None),
        (r#""datacontenttype":"image/png","data":"text""#, b"text", None),
        (
            r#""datacontenttype":"text/plain","data_base64":"aGk=""#,
            b"hi",
            Some(r#""datacontenttype":"text/plain","data":"hi""#),
        ),
        (r#""data_base64":"AP8=""#, b"\x00\xff", None),
        (r#""data_base64":"eyJhIjoxfQ==""#, br#"{"a":1}"#, None),
        (r#""data_base64":"""#, b"", None),
        (
            r#""datacontenttype":"application/json","data_base64":"eyJhIjoxfQ==""#,
            br#"{"a":1}"#,
            Some(r#""datacontenttype":"application/json","data":{"a":1}"#),
        ),
        (r#""datacontenttype":"application/json","data_base64":"e30x""#, b"{}1", None),
        (r#""datacontenttype":"application/octet-stream","data_base64":"AP8=""#, b"\x00\xff", None),
        (r#""datacontenttype":"text/plain; charset=latin-1","data_base64":"6Q==""#, b"\xe9", None),
        (r#""datacontenttype":"text/plain""#, b"", None),
        ("", b"", None),
    ];
    for (members, data, expected) in rows {
        let expected = expected.unwrap_or(members);
        let frame = frame(members);
        assert_eq!(frame.data(), data, "{members}");
        let expected = format!("{{{HEAD}{}{expected}}}", if expected.is_empty() { "" } else { "," });
        let encoded = encode(&frame);
        assert_eq!(encoded, expected, "{members}");
        let reparsed = to_frame(&read_event(&Bytes::from(encoded)).unwrap(), &EVENT_LIMITS).unwrap();
        assert_eq!(encode(&reparsed), expected, "second round trip of {members}");
    }
}

#[test]
fn extension_types_and_canonical_order_survive() {
    let json = r#"{"zext":"5","number":5,"time":"2026-11-30T22:51:27.1234567891Z","subject":"s","flag":true,"type":"t","source":"/t","id":"1","min":-2147483648,"emttl":"60000","dataschema":"urn:s","specversion":"1.0","off":false,"data":1}"#;
    let frame = to_frame(&read_event(&Bytes::from(json)).unwrap(), &EVENT_LIMITS).unwrap();
    assert_eq!(
        encode(&frame),
        r#"{"specversion":"1.0","id":"1","source":"/t","type":"t","dataschema":"urn:s","subject":"s","time":"2026-11-30T22:51:27.1234567891Z","emttl":"60000","zext":"5","number":5,"flag":true,"min":-2147483648,"off":false,"data":1}"#
    );
    let mut visited = Vec::new();
    crate::adaptor::headers(&frame, &mut |name, value| visited.push((name.to_owned(), value.into_owned())));
    assert!(visited.contains(&("number".to_owned(), HeaderValue::Int(5))), "{visited:?}");
    assert!(visited.contains(&("flag".to_owned(), HeaderValue::Bool(true))), "{visited:?}");
    assert!(visited.contains(&("zext".to_owned(), HeaderValue::Text("5".into()))), "{visited:?}");
    assert!(visited.iter().all(|(name, _)| name != "id" && !name.starts_with('~')), "{visited:?}");
}

#[test]
fn private_attribute_is_omitted_when_not_needed() {
    assert_eq!(frame(r#""datacontenttype":"application/json","ext":"x","data":{}"#).private(), None);
    assert_eq!(frame("").private(), None);
    assert_eq!(frame(r#""data":1"#).private(), Some(("cloudevents", "j")));
}

#[test]
fn reserved_attributes_are_removed_and_null_is_absent() {
    let event = read(
        r#""empopck":"x","emmqoffset":"1","emmqpartition":"1","emorigin":"m","subject":null,"ext":null"#,
    );
    assert_eq!(event.unwrap().attributes.iter().len(), 4);
}

#[test]
fn violations_are_reported_with_their_pointer() {
    let text =
        |json: &str| read_event(&Bytes::from(json.to_owned())).unwrap_err().violations[0].location.clone();
    let pointer = |name: &str| Location::Pointer(name.to_owned());
    let documents = [
        (r#"{"id":"1","source":"/t","type":"t"}"#, "/specversion"),
        (r#"{"specversion":"0.3","id":"1","source":"/t","type":"t"}"#, "/specversion"),
        (r#"{"specversion":1.0,"id":"1","source":"/t","type":"t"}"#, "/specversion"),
        (r#"{"specversion":"1.0","source":"/t","type":"t"}"#, "/id"),
        (r#"{"specversion":"1.0","id":"","source":"/t","type":"t"}"#, "/id"),
        (r#"{"specversion":"1.0","id":null,"source":"/t","type":"t"}"#, "/id"),
        (r#"{"specversion":"1.0","id":"1","type":"t"}"#, "/source"),
        (r#"{"specversion":"1.0","id":"1","source":"a b","type":"t"}"#, "/source"),
        (r#"{"specversion":"1.0","id":"1","source":"/t"}"#, "/type"),
        (r#"{"specversion":"1.0","id":"1","\u0069d":"2","source":"/t","type":"t"}"#, "/id"),
        ("{", ""),
        ("[]", ""),
        ("\"x\"", ""),
        ("", ""),
        ("\u{feff}", ""),
    ];
    for (json, expected) in documents {
        assert_eq!(text(json), pointer(expected), "{json}");
    }
    let extra = [
        (r#""Upper":"x""#, "/Upper"),
        (r#""a_b":"x""#, "/a_b"),
        (r#""a/b~":"x""#, "/a~1b~0"),
        (r#""":"x""#, "/"),
        (r#""obj":{}"#, "/obj"),
        (r#""list":[]"#, "/list"),
        (r#""big":2147483648"#, "/big"),
        (r#""fraction":1.5"#, "/fraction"),
        (r#""exponent":1e3"#, "/exponent"),
        (r#""control":"a\u0007""#, "/control"),
        (r#""lone":"\ud800""#, "/lone"),
        (r#""nonchar":"\ufffe""#, "/nonchar"),
        (r#""subject":"""#, "/subject"),
        (r#""subject":5"#, "/subject"),
        (r#""time":"yesterday""#, "/time"),
        (r#""dataschema":"relative""#, "/dataschema"),
        (r#""datacontenttype":"json""#, "/datacontenttype"),
        (r#""datacontenttype":"text/plain","data":{}"#, "/data"),
        (r#""datacontenttype":"text/plain","data":null"#, "/data"),
        (r#""data_base64":"***""#, "/data_base64"),
        (r#""data_base64":5"#, "/data_base64"),
        (r#""data":1,"data_base64":"AA==""#, "/data_base64"),
        (r#""data":1,"data":2"#, "/data"),
        (r#""ext":"a","ext":"a""#, "/ext"),
    ];
    for (members, expected) in extra {
        assert_eq!(read(members).unwrap_err().violations[0].location, pointer(expected), "{members}");
    }
    let all = read_event(&Bytes::from_static(b"{}")).unwrap_err();
    assert_eq!(all.violations.len(), 4, "all violations are listed: {all}");
}

#[test]
fn byte_order_mark_is_accepted_but_not_written() {
    let json = format!("\u{feff}{{{HEAD}}}");
    let event = read_event(&Bytes::from(json)).unwrap();
    assert!(encode(&to_frame(&event, &EVENT_LIMITS).unwrap()).starts_with('{'));
}

#[test]
fn batch_errors_include_the_index_and_size_is_limited() {
    let batch = Bytes::from(format!(r#"[{{{HEAD}}},{{"id":"2"}},5]"#));
    let events = read_batch(&batch, 3).unwrap();
    assert!(events[0].1.is_ok());
    assert_eq!(
        events[1].1.as_ref().unwrap_err().violations[0].location,
        Location::Pointer("/1/specversion".to_owned())
    );
    assert_eq!(events[2].1.as_ref().unwrap_err().violations[0].location, Location::Pointer("/2".to_owned()));
    assert!(matches!(read_batch(&batch, 2), Err(BatchError::TooMany { events: 3, max: 2 })));
    assert!(read_batch(&Bytes::from_static(b"[]"), 2).unwrap().is_empty());
    assert!(matches!(read_batch(&Bytes::from_static(b"{}"), 2), Err(BatchError::Text(_))));
}

#[test]
fn generated_attributes_are_deterministic() {
    let envelope = Envelope { exchange: Name::from_static("orders & more"), ..Envelope::default() };
    let frame = build_frame(&[], b"");
    let expected =
        r#"{"specversion":"1.0","id":"7-42","source":"///orders%20%26%20more","type":"framegate.message"}"#;
    for _ in 0..2 {
        assert_eq!(encode_with(&frame, &envelope, &HeaderTable::default()), expected);
    }
    let invalid =
        build_frame(&[("id", ""), ("source", "a b"), ("type", "a\nb"), ("time", "2026-01-01T00:00Z")], b"");
    assert_eq!(
        encode(&invalid),
        r#"{"specversion":"1.0","id":"7-42","source":"///","type":"framegate.message","time":"2026-01-01T00:00:00Z"}"#
    );
}

#[test]
fn ttl_is_converted_in_both_directions() {
    let ttl = |extra: &str, now| read(extra).unwrap().ttl_ms(now);
    assert_eq!(ttl(r#""emttl":"60000""#, Some(0)), Some(60_000));
    assert_eq!(ttl(r#""emttl":60000"#, None), Some(60_000));
    assert_eq!(ttl(r#""emttl":"soon""#, Some(0)), None);
    assert_eq!(ttl(r#""expirytime":"1970-01-01T00:00:10Z""#, Some(4000)), Some(6000));
    assert_eq!(ttl(r#""expirytime":"1970-01-01T00:00:10Z""#, Some(20_000)), Some(1));
    assert_eq!(ttl(r#""expirytime":"1970-01-01T00:00:10Z""#, None), None);
    let envelope = Envelope { time_ms: 1000, expires_at_ms: 61_000, ..Envelope::default() };
    let encoded = encode_with(&build_frame(&[("id", "1")], b""), &envelope, &HeaderTable::default());
    assert!(encoded.contains(r#""emttl":"60000""#), "{encoded}");
    assert!(encode(&frame(r#""emttl":5"#)).contains(r#""emttl":5"#));
}

#[test]
fn mutated_input_never_panics() {
    let mut rng = SmallRng::seed_from_u64(0x9E37_79B9_7F4A_7C15);
    let mut next = || rng.next_u64();
    let seed = format!(
        r#"{{{HEAD},"time":"2026-11-30T22:51:27Z","n":5,"f":true,"datacontenttype":"text/plain","data":"\u20ac\\","x":null}}"#
    );
    let fragments = [
        r#""data":"#,
        r#""data_base64":"#,
        "{",
        "}",
        "\\u",
        "\u{0}",
        "1e999",
        "\"",
        ",",
        "[",
        "]",
        "é",
        "null",
    ];
    let mut events = 0;
    let mut batches = 0;
    for round in 0..40_000 {
        let mut bytes = seed.clone().into_bytes();
        for _ in 0..=(next() % 4) {
            if bytes.is_empty() {
                break;
            }
            let at = (next() % bytes.len() as u64) as usize;
            match next() % 4 {
                0 => bytes[at] = next() as u8,
                1 => drop(bytes.remove(at)),
                2 => bytes.truncate(at.max(1)),
                _ => {
                    let fragment = fragments[(next() % fragments.len() as u64) as usize];
                    bytes.splice(at..at, fragment.bytes());
                }
            }
        }
        let bytes = Bytes::from(bytes);
        if let Ok(event) = read_event(&bytes) {
            let encoded = encode(&to_frame(&event, &EVENT_LIMITS).unwrap());
            assert!(read_event(&Bytes::from(encoded)).is_ok(), "round {round}: {bytes:?}");
            events += 1;
        }
        for batch in [Bytes::from([&b"["[..], &bytes[..], &b"]"[..]].concat()), bytes] {
            batches += usize::from(read_batch(&batch, 10).is_ok());
        }
    }
    assert!(events > 100 && batches > 100, "{events} events and {batches} batches were read");
}

#[test]
fn foreign_frames_become_valid_events() {
    let table = HeaderTable::new([("amqp", foreign_headers as framegate_broker::HeadersFn)]);
    let attributes = [
        ("~amqp", "x"),
        ("replyTo", "somewhere"),
        ("X-Bad-Name", "x"),
        ("UPPER", "u"),
        ("upper", "l"),
        ("multi", "a\nb"),
        ("data", "d"),
        ("empopck", "secret"),
        ("datacontenttype", "nonsense"),
        ("Subject", "must not become the subject"),
    ];
    let encoded = encode_with(&build_frame(&attributes, b"\xff"), &Envelope::default(), &table);
    assert_eq!(
        encoded,
        r#"{"specversion":"1.0","id":"7-42","source":"///","type":"framegate.message","replyto":"somewhere","upper":"l","count":3,"big":"3000000000","ok":true,"when":"1970-01-01T00:00:05Z","raw":"/w==","ratio":"1.5","xbadname":"x","xdeath":"illegal name","data_base64":"/w=="}"#
    );
    let event = read_event(&Bytes::from(encoded)).unwrap();
    assert_eq!(event.get("count"), Some("3"));
}

fn foreign_headers(_: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    visit("Count", HeaderValue::Int(3));
    visit("big", HeaderValue::Int(3_000_000_000));
    visit("ok", HeaderValue::Bool(true));
    visit("when", HeaderValue::Time(5));
    visit("raw", HeaderValue::Bytes(b"\xff".as_slice().into()));
    visit("ratio", HeaderValue::Float(1.5));
    visit("nothing", HeaderValue::Null);
    visit("x-death", HeaderValue::Text("illegal name".into()));
    visit("id", HeaderValue::Text("context".into()));
    visit("count", HeaderValue::Int(4));
}

#[test]
fn foreign_data_becomes_json_only_if_lossless() {
    let data = |attributes: &[(&str, &str)], data: &[u8]| {
        let encoded = encode(&build_frame(attributes, data));
        encoded.split_once("framegate.message\"").unwrap().1.to_owned()
    };
    assert_eq!(data(&[], br#"{"a":1}"#), r#","data":{"a":1}}"#);
    assert_eq!(data(&[], b"hello"), r#","data_base64":"aGVsbG8="}"#);
    assert_eq!(
        data(&[("datacontenttype", "text/plain")], b"hello"),
        r#","datacontenttype":"text/plain","data":"hello"}"#
    );
    let pack = [("datacontenttype", "application/msgpack")];
    assert_eq!(data(&pack, b"\x81\xA1a\x01"), r#","datacontenttype":"application/json","data":{"a":1}}"#);
    assert_eq!(
        data(&pack, b"\xC4\x01x"),
        r#","datacontenttype":"application/msgpack","data_base64":"xAF4"}"#
    );
    let json = [("datacontenttype", "application/json")];
    assert_eq!(data(&json, b"{"), r#","datacontenttype":"application/json","data_base64":"ew=="}"#);
    assert_eq!(data(&json, b" 1\n"), r#","datacontenttype":"application/json","data":1}"#);
}

#[test]
fn stream_chunks_are_undeliverable() {
    let frame = Frame::build(FrameKind::StreamChunk, [("sid", "x")], b"text", &Limits::GATEWAY).unwrap();
    let envelope = Envelope::default();
    let headers = HeaderTable::default();
    let message = Egress { envelope: &envelope, frame: &frame, origin: &origin(), headers: &headers };
    assert!(JsonFormat::default().encode(message).is_err());
}

#[test]
fn mistyped_required_attribute_is_reported_once() {
    let text = r#"{"specversion":"1.0","id":1,"source":"/t","type":"t"}"#;
    let error = read_event(&Bytes::from_static(text.as_bytes())).unwrap_err();
    let reported: Vec<_> = error
        .violations
        .iter()
        .map(|violation| (violation.location.clone(), violation.detail.as_str()))
        .collect();
    assert_eq!(reported, [(Location::member("", "id"), "is not a string")]);
}

#[test]
fn chunked_encoding_equals_buffered_encoding() {
    let data = format!(" \"{}\"\n", "€a€".repeat(chunks::BUFFERED_BYTES_MAX / 7 + 1));
    let envelope = Envelope::default();
    let headers = HeaderTable::default();
    for media_type in ["application/json", "text/plain", "image/png"] {
        let frame = build_frame(&[("datacontenttype", media_type)], data.as_bytes());
        let message = Egress { envelope: &envelope, frame: &frame, origin: &origin(), headers: &headers };
        let mut format = JsonFormat { allows_chunks: true, ..JsonFormat::default() };
        let mut chunks = vec![format.encode(message).unwrap()];
        chunks.extend(format.rest.unwrap());
        assert!(chunks.iter().all(|chunk| chunk.len() <= 128 * 1024), "{media_type}");
        assert!(chunks.concat() == encode(&frame).as_bytes(), "{media_type}");
    }
}

#[test]
fn escaped_size_estimate_is_exact() {
    let text: String = ('\0'..='é').collect();
    let size = serde_json::to_string(&text).unwrap().len() - 2;
    assert!(json_write::fits_when_escaped(text.as_bytes(), size));
    assert!(!json_write::fits_when_escaped(text.as_bytes(), size - 1));
}

#[test]
fn wrong_json_type_is_reported_with_the_expected_one() {
    let error = read_batch(&Bytes::from_static(b" {}"), 2).unwrap_err().to_string();
    assert!(error.starts_with("event must be inside a JSON array"), "{error}");
    let batch = Bytes::from_static(b"[[]]");
    let events = read_batch(&batch, 2).unwrap();
    assert_eq!(events[0].1.as_ref().unwrap_err().to_string(), "/0 must be a JSON object");
}
