//! Raw mode.

use super::*;

#[test]
fn value_is_the_data_and_headers_are_the_attributes() {
    let frame = event(&[("id", "1"), ("datacontenttype", "a/b"), ("X-Tier", "gold"), ("empty", "")], b"");
    let mut expected =
        record(&[("id", "1"), ("content-type", "a/b"), ("X-Tier", "gold"), ("empty", "")], b"");
    expected.key = Some("1".into());
    assert_eq!(format("raw").encode(&message(frame)).unwrap(), expected);
    let read = decode("raw", &expected).unwrap().frame;
    assert_eq!(attributes(&read), "id=1 datacontenttype=a/b X-Tier=gold empty=");
}

#[test]
fn headers_become_attributes() {
    let long = "n".repeat(257);
    let cases: [(&[(&str, &str)], &str); 5] = [
        (&[("Content-Type", "a/b"), ("a b.é", "1")], "id=orders/2/17 datacontenttype=a/b a b.é=1"),
        (&[("a", "1"), ("a", "2")], "id=orders/2/17 a=2"),
        (&[("n", "\0\0\0\x01")], "id=orders/2/17 n=AAAAAQ== framegatebase64=n"),
        (
            &[("", "1"), (&long, "1"), ("framegate-lite", "#"), ("framegate-envelope", "kind=chunk")],
            "id=orders/2/17",
        ),
        (&[("ce_specversion", "1.0"), ("ce_id", "1")], "specversion=1.0 id=1"),
    ];
    let value = event(&[("id", "inner")], b"").into_bytes();
    for (headers, expected) in cases {
        let read = decode("raw", &record(headers, &value)).unwrap();
        assert_eq!((read.topic.as_str(), attributes(&read.frame).as_str()), ("orders", expected));
        assert_eq!(read.frame.data_bytes(), value);
    }
}

#[test]
fn key_becomes_the_partition_key() {
    for (key, expected) in [(&b"user-1"[..], "user-1"), (&b"\xFF"[..], "/w==")] {
        let mut record = record(&[], b"");
        record.key = Some(key.into());
        assert_eq!(decode("raw", &record).unwrap().frame.attr("partitionkey"), Some(expected));
    }
}

#[test]
fn attributes_cannot_forge_the_gateways_headers() {
    let frame = event(&[("id", "1"), ("framegate-lite", "x"), ("content-type", "y")], b"");
    let read = round_trip("raw", &message(frame));
    assert_eq!(read.topic, "orders");
    assert_eq!(attributes(&read.frame), "id=1 framegate-lite=x content-type=y");
}

#[test]
fn headers_beyond_the_limits_are_skipped() {
    let mut record = record(&[("huge", &"v".repeat((1 << 20) + 1))], b"");
    record.headers.extend((0..2000).map(|index| (format!("h{index}"), Bytes::new())));
    let frame = decode("raw", &record).unwrap().frame;
    assert_eq!([frame.attr("huge"), frame.attr("h999"), frame.attr("h1000")], [None, Some(""), None]);
}
