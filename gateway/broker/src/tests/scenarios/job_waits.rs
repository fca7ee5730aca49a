//! A request that waits for a job occupies one of `Limits::waiters_max` slots. It releases the slot when the
//! client disconnects or cancels.

use framegate_storage_memory::MemoryStore;
use tokio::sync::oneshot;

use super::jobs::{new_job, push};
use super::rig::{Rig, name};
use crate::access::Principal;
use crate::clock::Now;
use crate::handle::route_request;
use crate::limits::Limits;
use crate::shard::command::Command;
use crate::types::error::BrokerError;
use crate::types::request::{JobRequest, Request};

#[test]
fn disconnect_and_cancellation_release_a_wait_slot() {
    let limits = Limits { waiters_max: 1, ..Limits::default() };
    let mut rig = Rig::start(&MemoryStore::paused(), Now { wall_ms: 1_000_000, mono_ms: 10 }, limits);
    let wait = || Request::Job(Box::new(JobRequest::Wait("job".into(), 60_000)));
    let mut peer = rig.connect();
    let mut other = rig.connect();
    push(&mut rig, &mut peer, vec![new_job("job")]);
    rig.send(&mut peer, vec![wait()]);
    assert!(matches!(rig.call(&mut other, wait()), Err(BrokerError::Limit { .. })));
    rig.disconnect(peer);

    for previous in ["closed connection", "cancelled call"] {
        let user = Principal::unrestricted(name("test"));
        let task = Box::new(route_request(rig.shared(), &user, &name("/"), wait()));
        let (reply, mut response) = oneshot::channel();
        rig.shard
            .handle(Command::Call { vhost: name("/"), task, caller: None, permit: None, reply }, rig.now);
        assert!(response.try_recv().is_err(), "the {previous} still holds the slot");
        drop(response);
        rig.shard.handle(Command::CallCancelled { unread: Vec::new() }, rig.now);
        rig.pass();
    }
}
