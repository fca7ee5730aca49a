//! Binary codecs and message conversion.
//!
//! An input is the name of a codec or a registered adaptor, a space, and the bytes to decode. For an
//! adaptor, the bytes are the head and the body of a message.

use std::sync::LazyLock;

use bytes::Bytes;
use framegate_adaptor_api::adaptor::{Adaptors, Egress, WireMessage, readable};
use framegate_broker::{Envelope, Name, Origin};
use framegate_frame::{Frame, Limits};

use super::input::{SEPARATOR, split_once};

static ADAPTORS: LazyLock<Adaptors> = LazyLock::new(|| Adaptors::collect().expect("registry is valid"));

/// Decodes the input and converts the resulting frame, if any, to every protocol.
pub fn run(input: &[u8]) -> bool {
    let (name, bytes) = split_once(input, b" ");
    match &*String::from_utf8_lossy(name) {
        "frame" => framegate_frame::fuzz_parse(bytes) && convert_to_all(bytes),
        "amqp-frames" => framegate_amqp::fuzz_frames(bytes) > 0,
        "amqp-method" => framegate_amqp::fuzz_method(bytes),
        "amqp-header" => framegate_amqp::fuzz_content_header(bytes),
        "amqp-table" => framegate_amqp::fuzz_table(bytes),
        "amqp10-frames" => framegate_amqp::fuzz_amqp10(bytes),
        "bunqueue-packets" => framegate_bunqueue::fuzz_packets(bytes) > 0,
        "msgpack" => {
            let _ = readable("application/msgpack", bytes);
            framegate_bunqueue::fuzz_value(bytes).is_some()
        }
        name => {
            let Some(adaptor) = ADAPTORS.get(name) else { return false };
            let (head, body) = split_once(bytes, SEPARATOR);
            let message = WireMessage { head: head.to_vec().into(), body: body.to_vec().into() };
            let Ok(inbound) = adaptor.to_frame(message) else { return false };
            assert!(convert_to_all(inbound.frame.as_bytes()), "{name} built an invalid frame");
            true
        }
    }
}

/// Encodes the frame in `bytes` with every adaptor. Returns `false` if it is not a valid frame.
fn convert_to_all(bytes: &[u8]) -> bool {
    let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
    let Ok(frame) = Frame::parse(Bytes::copy_from_slice(bytes), &limits) else { return false };
    let origin = Origin { vhost: Name::from_static("/"), name: Name::from_static("q"), id: 1, seq: 1 };
    let mut envelope = Envelope::default();
    envelope.keys.push(origin.name.clone());
    let headers = ADAPTORS.headers();
    headers.read(&frame, &mut |_, _| {});
    for adaptor in ADAPTORS.iter() {
        let _ = adaptor.to_wire(Egress { envelope: &envelope, frame: &frame, origin: &origin, headers });
    }
    true
}
