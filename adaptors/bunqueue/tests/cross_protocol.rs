//! Conversion of job data between bunqueue and other protocols.
#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

use bytes::Bytes;
use framegate_adaptor_api::adaptor::{Adaptors, Egress, Inbound, WireMessage};
use framegate_broker::{Envelope, Name, Origin};
// Linking the crate registers its plugins.
use framegate_bunqueue as _;
use framegate_frame::{Frame, FrameKind, Limits};

/// `{name: "task", tags: ["x"], keepLogs: 20}`
const HEAD: &[u8] = b"\x83\xA4name\xA4task\xA4tags\x91\xA1x\xA8keepLogs\x14";

fn inbound(head: &[u8], body: &[u8]) -> Inbound {
    let message = WireMessage { head: Bytes::copy_from_slice(head), body: Bytes::copy_from_slice(body) };
    Adaptors::collect().unwrap().get("bunqueue").unwrap().to_frame(message).unwrap()
}

fn outbound(frame: &Frame) -> WireMessage {
    let adaptors = Adaptors::collect().unwrap();
    let origin = Origin { vhost: Name::from_static("/"), name: Name::from_static("q"), id: 1, seq: 1 };
    let headers = adaptors.headers();
    let egress = Egress { envelope: &Envelope::default(), frame, origin: &origin, headers };
    adaptors.get("bunqueue").unwrap().to_wire(egress).unwrap()
}

fn foreign(content_type: Option<&str>, data: &[u8]) -> Bytes {
    let attributes = content_type.map(|value| ("datacontenttype", value));
    let frame = Frame::build(FrameKind::Event, attributes, data, &Limits::GATEWAY).unwrap();
    outbound(&frame).body
}

#[test]
fn data_and_stored_options_round_trip() {
    let values: [&[u8]; 8] = [
        b"\x01",
        b"\xC0",
        b"\xA4text",
        b"\x82\xA1b\xD4\0\0\xA1a\xD6\xFF\x65\x53\xF1\0",
        b"\xCB\x7F\xF8\0\0\0\0\0\0",
        b"\xDF\0\0\0\x01\xDB\0\0\0\x01x\xC4\x02\0\xFF",
        b"\x92\xCA\x3F\x80\0\0\xD0\x01",
        b"\xC7\x03\x05abc",
    ];
    for value in values {
        let inbound = inbound(HEAD, value);
        assert_eq!(inbound.frame.data(), value);
        assert_eq!(inbound.frame.attr("type"), Some("task"));
        assert_eq!(inbound.frame.attr("datacontenttype"), Some("application/msgpack"));
        let encoded = outbound(&inbound.frame);
        assert_eq!(&encoded.body[..], value);
        let decoded = self::inbound(&encoded.head, &encoded.body);
        assert_eq!(decoded.frame.as_bytes(), inbound.frame.as_bytes());
    }
}

#[test]
fn undefined_data_becomes_an_empty_body() {
    for body in [&b""[..], b"\xD4\0\0"] {
        let inbound = inbound(b"\x80", body);
        assert_eq!((inbound.frame.data(), inbound.frame.attrs().count()), (&b""[..], 0));
        assert_eq!(outbound(&inbound.frame).body, Bytes::new());
    }
}

#[test]
fn invalid_messagepack_is_rejected() {
    let adaptors = Adaptors::collect().unwrap();
    for body in [&b"\xC1"[..], b"\x01\x02", b"\x81\xA1a"] {
        let message = WireMessage { head: Bytes::new(), body: Bytes::copy_from_slice(body) };
        assert!(adaptors.get("bunqueue").unwrap().to_frame(message).is_err(), "{body:x?}");
    }
}

#[test]
fn foreign_data_is_converted_by_content_type() {
    assert_eq!(&foreign(Some("application/json"), br#"{"a":1}"#)[..], b"\xDE\0\x01\xA1a\x01");
    assert_eq!(&foreign(Some("application/problem+json; charset=utf-8"), b"[true]")[..], b"\x91\xC3");
    assert_eq!(&foreign(Some("application/json"), b"{broken")[..], b"\xA7{broken");
    assert_eq!(&foreign(Some("text/plain"), b"hi")[..], b"\xA2hi");
    assert_eq!(&foreign(Some("text/plain"), b"\xFF")[..], b"\xC4\x01\xFF");
    assert_eq!(&foreign(None, b"hi")[..], b"\xA2hi");
    assert_eq!(&foreign(None, b"")[..], b"");
    assert_eq!(&foreign(Some("application/octet-stream"), b"hi")[..], b"\xC4\x02hi");
    assert_eq!(&foreign(Some("application/msgpack"), b"\xA2hi")[..], b"\xA2hi");
    assert_eq!(&foreign(Some("application/msgpack"), b"\xC1")[..], b"\xC4\x01\xC1");
    let exact = [&[0xCF][..], &12_345_678_901_234_567_890_u64.to_be_bytes()].concat();
    assert_eq!(foreign(Some("application/json"), b"12345678901234567890"), exact);
}

#[test]
fn event_type_becomes_the_job_name() {
    let named = |attributes: &[(&str, &str)]| {
        let frame =
            Frame::build(FrameKind::Event, attributes.iter().copied(), b"", &Limits::GATEWAY).unwrap();
        outbound(&frame).head.to_vec()
    };
    assert_eq!(named(&[("type", "order.paid")]), b"\xDE\0\x01\xA4name\xAAorder.paid");
    assert_eq!(named(&[]), b"\xDE\0\x01\xA4name\xA7default");
    let long = "t".repeat(257);
    assert_eq!(named(&[("type", &long), ("x-header", "lost")]), b"\xDE\0\x01\xA4name\xA7default");
}
