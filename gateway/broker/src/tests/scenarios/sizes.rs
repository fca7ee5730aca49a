//! Bounds the types that every message is moved in. A larger one makes each message slower.

use framegate_frame::Frame;

use crate::record::Record;
use crate::shard::command::Task;
use crate::state::JobEntry;
use crate::types::message::Envelope;
use crate::types::request::{Effect, Request};

#[test]
fn types_on_the_message_path_do_not_grow() {
    for (name, bytes, max) in [
        ("Frame", size_of::<Frame>(), 96),
        ("Envelope", size_of::<Envelope>(), 200),
        ("Request", size_of::<Request>(), 240),
        ("Record", size_of::<Record>(), 240),
        ("Effect", size_of::<Effect>(), 416),
        ("Task", size_of::<Task>(), 496),
        ("JobEntry", size_of::<JobEntry>(), 464),
    ] {
        assert!(bytes <= max, "{name} has {bytes} bytes, more than {max}");
    }
}
