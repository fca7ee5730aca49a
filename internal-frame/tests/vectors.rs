//! The golden frames of Apache EventMesh: each is decoded, compared field by field, and built again.

use crate::support::{bytes_of, vectors};
use bytes::Bytes;
use framegate_frame::{
    Event, Flags, Frame, FrameBuilder, FrameCodec, FrameHead, FrameKind, Limits, StreamChunk, StreamRequest,
    WireCodec,
};
use serde_json::Value;

#[test]
fn valid_frames_round_trip() {
    let vectors = vectors("frames.json");
    for vector in &vectors {
        let name = vector["name"].as_str().unwrap();
        let fields = &vector["frame"];
        let bytes = bytes_of(vector);
        let attrs: Vec<(&str, &str)> = fields["attributes"]
            .as_object()
            .unwrap()
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str().unwrap()))
            .collect();
        let kind = FrameKind::from_code(number(&fields["msgType"])).unwrap();
        let flags = Flags::from_bits(number(&fields["flags"]));
        let seq: i32 = number(&fields["seq"]);
        let data = base64(fields["data_base64"].as_str().unwrap());

        let frame = Frame::parse(Bytes::from(bytes.clone()), &Limits::EVENTMESH).unwrap();
        assert_eq!((frame.kind(), frame.flags(), frame.seq()), (kind, flags, seq), "{name}");
        assert_eq!(frame.attrs().collect::<Vec<_>>(), attrs, "{name}");
        assert!(attrs.iter().all(|&(attr, value)| frame.attr(attr) == Some(value)), "{name}");
        assert_eq!(frame.data(), data, "{name}");

        let head = FrameHead::new(kind).flags(flags).seq(seq);
        for attrs in [attrs, frame.attrs().collect()] {
            let mut builder =
                FrameBuilder::new(head, attrs.iter().copied(), data.len(), &Limits::EVENTMESH).unwrap();
            data.chunks(3).for_each(|fragment| builder.push(fragment).unwrap());
            assert_eq!(builder.finish().unwrap().into_bytes(), bytes, "{name}");
        }
        assert_eq!(Frame::parse(bytes.into(), &Limits::GATEWAY).unwrap(), frame, "{name}");
    }
    println!("frames.json: {} of {}", vectors.len(), vectors.len());
}

/// Views write canonical frames, so some vectors change: one lacks `hasError`, one sets reserved bits, and
/// two order their attributes differently.
#[test]
fn codec_round_trips_canonical_frames() {
    let codec: Box<dyn WireCodec> = Box::new(FrameCodec::default());
    let mut identical = 0;
    let mut reordered = 0;
    let vectors = vectors("frames.json");
    for vector in &vectors {
        let name = vector["name"].as_str().unwrap();
        let bytes = Bytes::from(bytes_of(vector));
        let frame = Frame::parse(bytes.clone(), &Limits::EVENTMESH).unwrap();
        let encoded = match frame.kind() {
            FrameKind::StreamRequest => {
                let frame = codec.decode_request(bytes.clone()).unwrap();
                codec.encode_request(&StreamRequest::from_frame(&frame).unwrap())
            }
            FrameKind::StreamChunk => {
                let frame = codec.decode_chunk(bytes.clone()).unwrap();
                codec.encode_chunk(&StreamChunk::from_frame(&frame).unwrap())
            }
            FrameKind::Event => {
                let frame = codec.decode_event(bytes.clone()).unwrap();
                codec.encode_event(&Event::from_frame(&frame).unwrap())
            }
        };
        let encoded = encoded.unwrap();
        let others = [codec.decode_request(bytes.clone()), codec.decode_chunk(bytes.clone())];
        assert!(others.into_iter().flatten().all(|other| other.kind() == frame.kind()), "{name}");
        let flags = match name {
            "stream_chunk_negative_seq" => (Flags::DONE | Flags::HAS_ERROR).bits(),
            "reserved_flags_kept" => 0,
            _ => frame.flags().bits(),
        };
        if encoded[4..] == bytes[4..] {
            identical += 1;
        } else {
            assert_eq!(frame.kind(), FrameKind::Event, "{name}");
            let reparsed = Frame::parse(encoded.clone(), &Limits::EVENTMESH).unwrap();
            assert!(reparsed.attrs().all(|(attr, value)| frame.attr(attr) == Some(value)), "{name}");
            assert_eq!(
                (reparsed.attr_count(), reparsed.data()),
                (frame.attr_count(), frame.data()),
                "{name}"
            );
            reordered += 1;
        }
        assert_eq!((&encoded[..3], encoded[3]), (&bytes[..3], flags), "{name}");
    }
    println!("frames.json through views: {identical} identical, {reordered} in canonical order");
    assert_eq!(identical + reordered, vectors.len());
    assert_eq!(reordered, 2, "the MeshMessage and the A2A vector");
}

#[test]
fn malformed_frames_are_rejected_with_eventmesh_messages() {
    let vectors = vectors("frames-invalid.json");
    for vector in &vectors {
        let name = vector["name"].as_str().unwrap();
        let bytes = Bytes::from(bytes_of(vector));
        let public = Frame::parse(bytes.clone(), &Limits::EVENTMESH.public()).unwrap_err();
        let trusted = Frame::parse(bytes, &Limits::EVENTMESH);
        if vector["expect"] == "accept-last-wins-or-reject" {
            assert_eq!(trusted.unwrap().attr("id"), Some("second"), "{name}");
            assert!(public.to_string().contains("repeats a name"), "{name}: {public}");
            continue;
        }
        assert_eq!(vector["expect"], "reject", "{name}");
        assert_eq!(trusted.unwrap_err(), public, "{name}");
        let message = match name {
            "empty" | "short_13" => "frame too short",
            "bad_magic_00" => "bad frame magic",
            "bad_version_2" | "bad_version_0" => "unsupported frame version",
            "msgtype_0" | "msgtype_4" => "message type",
            "keycount_65" | "keycount_65535" => "attribute count",
            "datalen_max_i32" | "datalen_negative" | "datalen_8mib_plus_1" => "data length",
            "namelen_257" | "namelen_65535" => "attribute name length",
            "vallen_4097" | "vallen_max_i32" | "vallen_negative" => "attribute value length",
            "name_invalid_utf8" | "value_invalid_utf8" => "utf-8",
            _ => "buffer",
        };
        assert!(public.to_string().contains(message), "{name}: {public}");
    }
    println!("frames-invalid.json: {} of {}", vectors.len(), vectors.len());
}

fn number<T: TryFrom<i64, Error: std::fmt::Debug>>(value: &Value) -> T {
    T::try_from(value.as_i64().expect("an integer")).expect("number should fit the field")
}

fn base64(text: &str) -> Vec<u8> {
    const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let digits: Vec<u8> = text.trim_end_matches('=').bytes().collect();
    let mut out = Vec::new();
    let mut bits = 0u32;
    let mut count = 0;
    for digit in digits {
        bits =
            bits << 6 | ALPHABET.iter().position(|&letter| letter == digit).expect("a base64 digit") as u32;
        count += 6;
        if count >= 8 {
            count -= 8;
            out.push((bits >> count) as u8);
        }
    }
    out
}
