//! The fuzzing entry point, which checks the decoder's invariants by panicking. The server never calls it.

use framegate_adaptor_api::{Egress, FrameAdaptor as _, WireRef};
use framegate_broker::{Envelope, HeaderTable, Name, Origin};

use super::codec::{Attach, Parsed, Performative, next_frame};
use super::message::{Amqp10, legacy_properties};
use crate::codec::Properties;
use crate::limits::FRAME_BYTES_MAX;

/// Decodes `input` as a stream of frames, as one frame's body and as a message. Returns whether it is any of these.
///
/// # Panics
/// If an invariant is violated.
pub fn fuzz_amqp10(input: &[u8]) -> bool {
    let mut is_valid = check_body(input) | check_message(input);
    let mut rest = input;
    while let Ok(Parsed::Complete(frame)) = next_frame(rest, FRAME_BYTES_MAX as usize) {
        is_valid |= check_body(frame.body);
        rest = &rest[frame.bytes..];
    }
    is_valid
}

fn check_body(body: &[u8]) -> bool {
    match Performative::parse(body) {
        Ok(Performative::Transfer(transfer)) => check_message(transfer.payload),
        Ok(Performative::Attach(item)) => {
            Attach::read(item.encoded).and_then(|attach| attach.terminus()).is_ok()
        }
        result => result.is_ok(),
    }
}

/// What the server accepts, it must deliver as a valid message with the same data, in both versions.
fn check_message(payload: &[u8]) -> bool {
    let Ok(inbound) = Amqp10.decode(WireRef::new(&[], payload)) else { return false };
    let envelope =
        Envelope { persistent: inbound.persistent, priority: inbound.priority, ..Envelope::default() };
    let origin = Origin { vhost: Name::default(), name: Name::default(), id: 0, seq: 0 };
    let headers = HeaderTable::default();
    let message = Egress::new(&envelope, &inbound.frame, &origin, &headers);
    let delivered = Amqp10.to_wire(message).and_then(|wire| Amqp10.to_frame(wire));
    let delivered = delivered.expect("a delivery must be a valid message");
    assert_eq!(delivered.frame.data(), inbound.frame.data());
    assert_eq!((delivered.persistent, delivered.priority), (inbound.persistent, inbound.priority));
    assert!(legacy_properties(message).is_none_or(|encoded| Properties::is_valid(&encoded)));
    true
}
