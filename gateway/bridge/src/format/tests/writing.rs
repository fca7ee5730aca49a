//! The records that a message becomes.

use std::collections::BTreeMap;

use framegate_broker::{Death, DeathReason, Dedup};
use framegate_frame::{StreamChunk, StreamRequest};

use super::*;

fn stored_frame(record: &Record) -> Frame {
    Frame::parse(record.value.clone().unwrap(), &Limits::EVENTMESH).unwrap()
}

#[test]
fn unknown_codec_lists_the_valid_names() {
    let error = RecordFormat::new("avro", &Adaptors::collect().unwrap()).unwrap_err();
    assert_eq!(
        error.to_string(),
        r#"unknown wire codec "avro": expected "frame", "cloudevents-json" or "raw""#
    );
}

#[test]
fn required_attributes_are_filled_in_and_internal_ones_removed() {
    let frame = event(&[("~listed", "X-Tier=gold"), ("emmqoffset", "1"), ("framegatetopic", "t")], b"hi");
    let record = format("frame").with_scope("my shop").encode(&message(frame)).unwrap();
    let stored = stored_frame(&record);
    let id = stored.attr("id").unwrap();
    let source = ("source", "/my%20shop/amq.topic");
    assert_eq!(stored, event(&[("id", id), source, ("type", "framegate.message"), ("xtier", "gold")], b"hi"));
    assert_eq!((id.len(), record.key.as_deref()), (36, Some(id.as_bytes())));
    assert_eq!(header(&record, "framegate-private"), Some("listed:WC1UaWVyPWdvbGQ="));
}

#[test]
fn job_id_is_the_event_id_only_with_prefer_json() {
    for prefer_json in [false, true] {
        let format = RecordFormat::new("frame", &Adaptors::collect().unwrap().with_prefer_json(prefer_json));
        let record = format.unwrap().encode(&message(event(&[("jobid", "7")], b""))).unwrap();
        assert_eq!(stored_frame(&record).attr("id") == Some("7"), prefer_json);
    }
}

#[test]
fn key_is_the_lite_name_then_the_partition_key_then_the_id() {
    for codec in FORMATS {
        for (topic, partition_key, key) in
            [("orders/a/b", "k", "a/b"), ("orders", "k", "k"), ("orders", "", "1")]
        {
            let frame = event(&[("id", "1"), ("partitionkey", partition_key)], b"");
            let record =
                format(codec).encode(&ExternalMessage::new(Name::from_static(topic), frame)).unwrap();
            assert_eq!(record.key.as_deref(), Some(key.as_bytes()), "{codec}");
            assert_eq!(header(&record, "framegate-lite"), topic.strip_prefix("orders/"));
            assert_eq!(decode(codec, &record).unwrap().topic, topic);
        }
    }
}

#[test]
fn envelope_round_trips() {
    let mut sent = message(event(&[("emorigin", "listed")], b""));
    sent.priority = Some(-3);
    sent.expires_at_ms = Some(1_800_000_000_000);
    sent.dedup = Some(Dedup { key: [1; 16], content: 2 });
    sent.deaths = vec![Death {
        queue: Name::from_static("a&b=c"),
        reason: DeathReason::Expired,
        exchange: Name::default(),
        keys: ["k\n", ""].into_iter().map(Name::from_static).collect(),
        count: 2,
        time_ms: 5,
        ttl_ms: Some(0),
    }];
    for codec in FORMATS {
        let read = round_trip(codec, &sent);
        assert_eq!((read.priority, read.expires_at_ms), (sent.priority, sent.expires_at_ms), "{codec}");
        assert_eq!((read.dedup.unwrap().content, &read.deaths), (2, &sent.deaths));
        assert_eq!(read.frame.attr("emorigin"), Some("listed"));
    }
}

#[test]
fn copies_of_private_headers_remain_only_without_the_private_attribute() {
    for (codec, copy) in [("frame", "xtier"), (JSON, "xtier"), ("raw", "X-Tier")] {
        let read = round_trip(codec, &message(event(&[("~listed", "X-Tier=gold")], b""))).frame;
        assert_eq!((read.private(), read.attr(copy)), (Some(("listed", "X-Tier=gold")), None), "{codec}");
        let read = round_trip(codec, &message(event(&[("~unfiltered", "X-Tier=gold")], b""))).frame;
        assert_eq!((read.private(), read.attr(copy)), (None, Some("gold")), "{codec}");
    }
}

#[test]
fn only_the_message_itself_can_be_too_large_for_a_frame() {
    let long = "v".repeat(4097);
    let format = format("frame");
    for frame in [event(&[("k", &long)], b""), event(&[], &vec![0; (8 << 20) + 1])] {
        assert!(format.encode(&message(frame)).unwrap_err().is_too_large());
    }
    let frame = event(&[("~listed", &format!("k={long}"))], b"");
    assert_eq!(round_trip("frame", &message(frame.clone())).frame.private(), frame.private());
}

#[test]
fn json_records_are_structured_events_with_the_exact_data() {
    let cases: [(&str, &[u8], &str); 6] = [
        ("application/json", b"{\"a\": 1.0}", r#","data":{"a": 1.0}"#),
        ("application/json", b"1\n", r#","data_base64":"MQo=""#),
        ("application/json", b"{", r#","data_base64":"ew==""#),
        ("text/plain", b"a\n", r#","data":"a\n""#),
        ("application/msgpack", b"\x01", r#","data_base64":"AQ==""#),
        ("text/plain", b"", ""),
    ];
    for (media_type, data, member) in cases {
        let frame =
            event(&[("id", "1"), ("source", "/s"), ("type", "t"), ("datacontenttype", media_type)], data);
        let record = format(JSON).encode(&message(frame)).unwrap();
        let head = r#"{"specversion":"1.0","id":"1","source":"/s","type":"t""#;
        let expected = format!(r#"{head},"datacontenttype":"{media_type}"{member}}}"#);
        assert_eq!(record.value.clone().unwrap(), expected);
        assert_eq!(header(&record, "content-type"), Some("application/cloudevents+json"));
        assert_eq!(decode(JSON, &record).unwrap().frame.data(), data);
    }
}

/// Returns everything but the order of the attributes, which engines do not preserve in raw mode.
fn fields(frame: &Frame) -> (FrameKind, u8, i32, BTreeMap<&str, &str>, &[u8]) {
    (frame.kind(), frame.flags().bits(), frame.seq(), frame.attrs().collect(), frame.data())
}

#[test]
fn stream_frames_round_trip_with_all_fields() {
    let limits = &Limits::EVENTMESH;
    let text = "line\n\u{1}é";
    let request = StreamRequest {
        sid: "s",
        reply_to: Some("a#b"),
        model: Some("m"),
        conversation: Some(text),
        prompt: text,
    };
    let chunk = StreamChunk {
        sid: "s",
        seq: -7,
        done: true,
        error: Some(text),
        etype: Some("tool"),
        meta: Some("{}"),
        text,
    };
    let frames = [
        request.to_frame(limits),
        chunk.to_frame(limits),
        StreamRequest::default().to_frame(limits),
        StreamChunk::default().to_frame(limits),
        Frame::build(FrameKind::StreamChunk, [("sid", "s"), ("Other", text)], b"", limits),
    ];
    for frame in frames.map(Result::unwrap) {
        for codec in FORMATS {
            let read = round_trip(codec, &ExternalMessage::new(Name::from_static("orders/s"), frame.clone()));
            assert_eq!((read.topic.as_str(), fields(&read.frame)), ("orders/s", fields(&frame)), "{codec}");
        }
    }
}
