//! The fallback readers and the poison event.

use framegate_frame::StreamChunk;

use super::*;

const EVENT: &[u8] = br#"{"specversion":"1.0","id":"j","source":"/s","type":"t","n":5,"data":[1]}"#;
const KAFKA: [(&str, &str); 4] =
    [("ce_specversion", "1.0"), ("ce_id", "b"), ("ce_source", "/s"), ("ce_type", "t")];

fn assert_reads(record: &Record, expected: &str, data: &[u8]) {
    for codec in ["frame", JSON] {
        let frame = decode(codec, record).unwrap().frame;
        assert_eq!((attributes(&frame).as_str(), frame.data()), (expected, data), "{codec}");
    }
}

#[test]
fn binary_mode_keeps_its_envelope_when_the_data_is_an_event() {
    let outer = "specversion=1.0 id=b source=/s type=t";
    let frame = event(&[("id", "f")], b"x");
    assert_reads(&record(&KAFKA, EVENT), outer, EVENT);
    assert_reads(&record(&KAFKA, frame.as_bytes()), outer, frame.as_bytes());
    assert_reads(&record(&KAFKA[..3], frame.as_bytes()), "id=f", b"x");
}

#[test]
fn structured_content_type_takes_precedence_over_event_headers() {
    let headers = [&KAFKA[..], &[("content-type", "application/cloudevents+json; charset=utf-8")]].concat();
    let expected =
        "~cloudevents=j;in specversion=1.0 id=j source=/s type=t datacontenttype=application/json n=5";
    assert_reads(&record(&headers, EVENT), expected, b"[1]");
}

#[test]
fn binary_mode_is_read_in_each_spelling() {
    let plain = [("specversion", "1.0"), ("id", "b"), ("source", "/s"), ("type", "t")];
    let upper = [("CE_specversion", "1.0"), ("CE_id", "b"), ("CE_source", "/s"), ("CE_type", "t")];
    let cases = [
        (KAFKA, [("content-type", "a/b"), ("ce_ttl", "4")], "datacontenttype=a/b ttl=4"),
        (KAFKA, [("traceparent", "p"), ("id", "other")], "traceparent=p"),
        (KAFKA, [("ce_specversion", "0.3"), ("ce_schemaurl", "urn:x")], "dataschema=urn:x"),
        (upper, [("CE_contenttype", "a/b"), ("CE_ttl", "4")], "datacontenttype=a/b ttl=4"),
        (plain, [("datacontenttype", "a/b"), ("ttl", "4")], "datacontenttype=a/b ttl=4"),
        (plain, [("UNIQ_KEY", "u"), ("subject", "orders")], "subject=orders"),
    ];
    for (required, others, expected) in cases {
        let expected = format!("specversion=1.0 id=b source=/s type=t {expected}");
        for data in [&b"{}"[..], b""] {
            assert_reads(&record(&[&required[..], &others[..]].concat(), data), &expected, data);
        }
    }
}

#[test]
fn stream_frame_is_read_without_an_envelope() {
    let chunk =
        StreamChunk { sid: "s", seq: 3, ..StreamChunk::default() }.to_frame(&Limits::EVENTMESH).unwrap();
    assert_eq!(decode(JSON, &record(&[], chunk.as_bytes())).unwrap().frame, chunk);
}

#[test]
fn missing_id_is_derived_from_the_position() {
    assert_reads(&record(&[], event(&[], b"").as_bytes()), "id=orders/2/17", b"");
}

#[test]
fn undecodable_record_reports_the_reason_of_each_reader() {
    let cases = [
        (record(&[], b""), "frame: frame too short"),
        (
            record(&[], br#"{"specversion":"1.0","id":"1","type":"t"}"#),
            "cloudevents-json: /source is missing",
        ),
        (record(&KAFKA[..3], b"x"), "binary mode: no header for the attribute type"),
        (record(&[&KAFKA[..], &[("ce_specversion", "2")]].concat(), b"x"), r#"invalid specversion "2""#),
    ];
    for (record, reason) in cases {
        let error = decode("frame", &record).unwrap_err();
        assert!(error.to_string().contains(reason) && !error.is_too_large(), "{error}");
    }
}

#[test]
fn poison_event_has_the_value_position_and_reason() {
    let frame = RecordFormat::poison_event(&position(), &record(&[], b"\xFF"), "bad\nvalue");
    let expected = "id=orders/2/17 type=framegate.undecodable datacontenttype=application/octet-stream \
                    topic=orders partition=2 offset=17 reason=bad value";
    assert_eq!((attributes(&frame).as_str(), frame.data()), (expected, &b"\xFF"[..]));
}

#[test]
fn poison_event_has_the_key_and_headers() {
    let mut record = record(&[("type", "a&b"), ("trace", "\0")], b"x");
    for (key, text, binary) in [("user:1", "user:1", None), ("\0", "AA==", Some("key"))] {
        record.key = Some(Bytes::from(key));
        let frame = RecordFormat::poison_event(&position(), &record, "bad");
        assert_eq!((frame.attr("key"), frame.attr("framegatebase64")), (Some(text), binary));
        assert_eq!(frame.attr("headers"), Some("type=a%26b&trace=%00"));
    }
}

#[test]
fn poison_event_omits_a_value_that_exceeds_the_frame_limit() {
    let frame =
        RecordFormat::poison_event(&position(), &record(&[], &vec![0; (64 << 20) + 1]), &"é".repeat(1 << 20));
    assert!(frame.data().is_empty());
    assert!(frame.attr("reason").unwrap().starts_with("the value is omitted because its 67108865 bytes"));
}
