//! Tests of payload conversion.

use bytes::BytesMut;
use framegate_frame::names::{CONTENTENCODING, DATACONTENTTYPE, ID, JOBID};
use framegate_frame::{Frame, FrameKind, Limits};
use rand::{Rng as _, SeedableRng as _};

use super::cache::SHARED_BYTES_MIN;
use super::media::{BINARY, FORM};
use super::*;

fn frame(media_type: &str, data: &[u8]) -> Frame {
    let attributes = (!media_type.is_empty()).then_some((DATACONTENTTYPE, media_type));
    Frame::build(FrameKind::Event, attributes, data, &Limits::GATEWAY).unwrap()
}

fn with(frame: &Frame, name: &str, value: &str) -> Frame {
    frame.with_attributes(&[(name, Some(value))], &Limits::GATEWAY).unwrap()
}

fn packed(frame: &Frame, accept: Accept) -> Vec<u8> {
    let mut header = BytesMut::new();
    let rest = Converter::default().to_msgpack(frame, accept, &mut header);
    [&header[..], &rest].concat()
}

#[test]
fn media_types_are_classified_by_type_suffix_and_charset() {
    for (class, media_types) in [
        (MediaClass::Json, &[JSON, "TEXT/JSON; charset=utf-8", "application/vnd.x+JSON;v=1"][..]),
        (MediaClass::Text, &[TEXT, "text/csv; charset=\"UTF-8\"", "application/xml", "image/svg+xml", FORM]),
        (MediaClass::MessagePack, &[MSGPACK, "application/x-msgpack"]),
        (MediaClass::Binary, &["application/jsonlines", "text/plain; charset=latin-1", "json", ""]),
    ] {
        for media_type in media_types {
            assert_eq!(MediaClass::of(media_type), class, "{media_type}");
        }
    }
}

#[test]
fn consumer_overrides_the_preference_for_json() {
    let mut preferring = Converter::default();
    preferring.set_prefer_json(true);
    for (original, expected) in [
        (frame(MSGPACK, b"\x81\xa1a\x01"), frame(JSON, br#"{"a":1}"#)),
        (frame(MSGPACK, b"\x91\xc4\x01\x07"), frame(JSON, br#"[{"type":"Buffer","data":[7]}]"#)),
        (frame(MSGPACK, b"\xc4\x01\x07"), frame(BINARY, b"\x07")),
        (frame(MSGPACK, b"\xa2hi"), frame(TEXT, b"hi")),
        (frame(MSGPACK, b"\xa0"), frame(JSON, b"\"\"")),
        (frame("", b"[1]"), frame(JSON, b"[1]")),
        (frame(FORM, b"[1]"), frame(JSON, b"[1]")),
        (frame(JSON, b"\xef\xbb\xbf[1]"), frame(JSON, b"[1]")),
        (frame("", b"hello"), frame(TEXT, b"hello")),
    ] {
        assert_eq!(*Converter::default().convert(&original, Accept::Default), original);
        assert_eq!(*Converter::default().convert(&original, Accept::Json), expected);
        assert_eq!(*preferring.convert(&original, Accept::Default), expected);
        assert_eq!(*preferring.convert(&original, Accept::Original), original);
    }
}

#[test]
fn data_without_a_json_form_is_unchanged() {
    let compressed = with(&frame("", b"1"), CONTENTENCODING, "gzip:UTF-8");
    assert_eq!(packed(&compressed, Accept::Json), b"\xc4\x011");
    for frame in [
        frame("", b""),
        frame("", b"\xff"),
        frame(TEXT, b"1"),
        frame(FORM, b"a=1"),
        frame(MSGPACK, b"\xc1"),
        compressed,
    ] {
        assert_eq!(*Converter::default().convert(&frame, Accept::Json), frame);
    }
    assert_eq!(compression(&with(&frame(JSON, b"1"), CONTENTENCODING, "utf-8")), None);
}

#[test]
fn job_id_becomes_the_id_only_under_json() {
    for job in [frame("", b""), frame(MSGPACK, b"\x01")].map(|frame| with(&frame, JOBID, "order-17")) {
        assert_eq!(Converter::default().to_event(&job, Accept::Default).attr(ID), None);
        assert_eq!(Converter::default().to_event(&job, Accept::Json).attr(ID), Some("order-17"));
    }
}

#[test]
fn events_follow_javascript_conventions_by_default() {
    for (data, json) in [
        (&b"\x82\xa1u\xd4\0\0\xa1a\x91\xd4\0\0"[..], r#"{"a":[null]}"#),
        (b"\xcb\x42\x78\xbc\xfe\x56\x80\0\0", "1700000000000"),
        (b"\xd6\xff\x65\x53\xf1\0", r#""2023-11-14T22:13:20.000Z""#),
        (b"\xd7\xff\0\0\0\x04\x65\x53\xf1\0", r#""2023-11-14T22:13:20.000000001Z""#),
        (b"\xa4a\xed\xa0\xbd", "\"a\u{fffd}\""),
    ] {
        let job = frame(MSGPACK, data);
        assert_eq!(str::from_utf8(Converter::default().to_event(&job, Accept::Default).data()), Ok(json));
    }
}

#[test]
fn messagepack_value_depends_on_the_media_type() {
    for (media_type, data, default, json) in [
        (JSON, "[1]", &b"\x91\x01"[..], &b"\x91\x01"[..]),
        (JSON, "[", b"\xa1[", b"\xa1["),
        (JSON, "", b"\xa0", b""),
        ("", "[1]", b"\xa3[1]", b"\x91\x01"),
        ("", "", b"", b""),
        (TEXT, "", b"\xa0", b"\xa0"),
        (FORM, "a=1", b"\xc4\x03a=1", b"\xa3a=1"),
        ("image/png", "1", b"\xc4\x011", b"\xc4\x011"),
    ] {
        let frame = frame(media_type, data.as_bytes());
        assert_eq!([Accept::Default, Accept::Json].map(|accept| packed(&frame, accept)), [default, json]);
    }
}

#[test]
fn numbers_survive_a_round_trip_through_messagepack() {
    let round_trip = |text: &str| {
        let job = frame(MSGPACK, &packed(&frame(JSON, text.as_bytes()), Accept::Original));
        String::from_utf8(Converter::default().convert(&job, Accept::Json).data().to_vec()).unwrap()
    };
    let edges =
        "[-0.0,0.9452706955539223,9007199254740991,9007199254740992,9007199254740993,18446744073709551615]";
    assert_eq!(round_trip(edges), edges);
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    for _ in 0..2000 {
        let integer = (random.random::<i64>() >> random.random_range(0..64_u32)).to_string();
        assert_eq!(round_trip(&integer), integer);
        let double = f64::from_bits(random.random());
        if double.is_finite() {
            assert_eq!(round_trip(&format!("{double:?}")).parse().map(f64::to_bits), Ok(double.to_bits()));
        }
    }
}

#[test]
fn large_results_are_shared_until_the_last_consumer_drops_them() {
    let converter = Converter::default();
    let json = frame(JSON, format!("\"{}\"", "x".repeat(SHARED_BYTES_MIN)).as_bytes());
    let values = [(); 2].map(|()| converter.to_msgpack(&json, Accept::Default, &mut BytesMut::new()));
    assert_eq!(values[0].as_ptr(), values[1].as_ptr());

    let job = frame(MSGPACK, &values[0]);
    let events = [(); 2].map(|()| converter.to_event(&job, Accept::Default).data_bytes());
    assert_eq!(events[0], json.data());
    assert_eq!(events[0].as_ptr(), events[1].as_ptr());

    drop((values, events));
    assert!(json.as_bytes().is_unique() && job.as_bytes().is_unique());
}

#[test]
fn accept_error_names_the_value() {
    assert_eq!("Application/JSON; charset=utf-8".parse(), Ok(Accept::Json));
    let error = "xml".parse::<Accept>().unwrap_err();
    assert_eq!(error.to_string(), r#"invalid accept "xml": expected "application/json" or "*/*""#);
}
