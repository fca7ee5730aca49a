//! The framings of the protocol `socket`, compared with a model that sees the whole input at once.
//!
//! The first part of an input is the index of a framing, as a digit. Each further part is one read of a TCP connection,
//! which then half-closes. The message limit is small, so that inputs reach it.

use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::testing::{SessionScript, session_context};
use framegate_adaptor_api::{Protocol, Serve};
use framegate_broker::{Effect, Published, Reply, Request};
use serde_json::{Value, json};

use super::input::{SEPARATOR, split, split_once};

const PACKET_BYTES_MAX: usize = 50;
const FRAME_HEADER_BYTES: usize = 14;

/// Splits an input into the packets that must be stored, and some empty ones.
type Model = fn(&[u8]) -> Vec<&[u8]>;

fn framing(index: &[u8]) -> Option<(Value, Model)> {
    let framing: (Value, Model) = match index {
        b"0" => (json!({}), lines),
        b"1" => (json!({"start": "<", "delimiter": "aab"}), delimited),
        b"2" => (json!({"length_bytes": 1}), |input| prefixed(input, |len| u8::from_be_bytes(len).into())),
        b"3" => (json!({"length_bytes": 2}), |input| prefixed(input, |len| u16::from_be_bytes(len).into())),
        b"4" => (json!({"length_bytes": 4, "little_endian": true}), |input| {
            prefixed(input, |len| u32::from_le_bytes(len) as usize)
        }),
        _ => return None,
    };
    Some(framing)
}

fn fits(packet: &&[u8]) -> bool {
    packet.len() <= PACKET_BYTES_MAX
}

fn lines(input: &[u8]) -> Vec<&[u8]> {
    let is_json = |line| matches!(serde_json::from_slice(line), Ok(Value::Array(_) | Value::Object(_)));
    let end = input.iter().rposition(|byte| *byte == b'\n').filter(|end| !is_json(&input[*end..]));
    let whole = &input[..end.unwrap_or(input.len())];
    split(whole, b"\n").filter(fits).map(|line| line.strip_suffix(b"\r").unwrap_or(line)).collect()
}

fn delimited(input: &[u8]) -> Vec<&[u8]> {
    let mut packets: Vec<_> = split(input, b"aab").collect();
    if !input.ends_with(b"aab") {
        packets.pop();
    }
    packets
        .into_iter()
        .map(<[u8]>::trim_ascii_start)
        .filter(fits)
        .map(|packet| split_once(packet, b"<").1)
        .collect()
}

fn prefixed<const N: usize>(mut input: &[u8], length: fn([u8; N]) -> usize) -> Vec<&[u8]> {
    let packets = std::iter::from_fn(|| {
        let (prefix, rest) = input.split_first_chunk()?;
        let (packet, rest) = rest.split_at_checked(length(*prefix))?;
        input = rest;
        Some(packet)
    });
    packets.filter(fits).collect()
}

/// However the input is cut into reads, the session must publish the model's packets, and stay open.
pub fn run(input: &[u8]) -> bool {
    let (index, reads) = split_once(input, SEPARATOR);
    let Some((mut settings, model)) = framing(index) else { return false };
    settings["topic"] = "fuzz".into();
    settings["replies"] = false.into();
    let context = session_context("socket", settings).expect("registry is valid");
    let context = SessionContext { message_bytes_max: PACKET_BYTES_MAX + FRAME_HEADER_BYTES, ..context };
    let Serve::Stream(open) = Protocol::find("socket").expect("a bundled protocol").mounts[0].serve else {
        panic!("the first mount is not TCP");
    };
    let mut script = SessionScript::new(open(&context))
        .answering(|id, _| vec![Effect::Reply(id, Ok(Reply::Published(Published::default())))]);
    script.open();
    let reads: Vec<_> = split(reads, SEPARATOR).collect();
    reads.iter().for_each(|read| script.feed(read));
    script.session().input_ended();
    script.feed_eagerly(b"");

    let published = script.requests.iter().map(|(_, request)| match request {
        Request::Publish(publish) => publish.frame.data(),
        other => panic!("unexpected {other:?}"),
    });
    let whole = reads.concat();
    let mut expected = model(&whole);
    expected.retain(|packet| !packet.is_empty());
    assert_eq!(published.collect::<Vec<_>>(), expected);
    assert!(!script.has_ended(), "a bad packet has closed the connection");
    !expected.is_empty()
}
