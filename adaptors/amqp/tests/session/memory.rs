//! The memory that a session keeps between reads.

use framegate_adaptor_api::Outbound;

use super::method_ids::BASIC_PUBLISH;
use super::{frame, method, opened};

#[test]
fn a_read_without_requests_keeps_no_memory_for_them() {
    let mut script = opened();
    let header = frame(2, 1, &[&[0, 60][..], &[0; 12]].concat());
    script.feed(&[method(1, BASIC_PUBLISH, b"\0\0\x01x\0\0"), header].concat().repeat(100));
    let heartbeats = frame(8, 0, &[]).repeat(1000);
    let mut out = Outbound::default();
    let progress = script.session().read(&heartbeats, &mut out).expect("heartbeats are valid");
    assert_eq!(progress.consumed, heartbeats.len());
    assert_eq!(out.requests.capacity(), 0);
}
