//! Deduplication keys end with the queue or topic that stored their message.

use super::rig::{Peer, Rig, frame, message, name, queue};
use crate::shard::log::recovery::load_pages;
use crate::state::Export;
use crate::types::definition::QueueProperties;
use crate::types::message::Dedup;
use crate::types::request::{Answer, Define, Publish, Reply, Request};

fn keyed(key: u8, publish: Publish) -> Publish {
    Publish { dedup: Some(Dedup { key: [key; 16], content: 1 }), answer: Answer::Reply, ..publish }
}

fn is_duplicate(rig: &mut Rig, peer: &mut Peer, publish: &Publish) -> bool {
    match rig.call(peer, Request::Publish(publish.clone())) {
        Ok(Reply::Published(published)) => published.duplicate,
        other => panic!("unexpected result: {other:?}"),
    }
}

#[test]
fn snapshot_keeps_the_owner_of_each_key() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    for queue_name in ["a", "b"] {
        rig.call(&mut peer, queue(queue_name, QueueProperties::default())).expect("declare failed");
    }
    let publishes = [
        keyed(0, message("a", "x")),
        keyed(1, Publish::to_topic(name("t"), frame("x"))),
        keyed(2, message("b", "x")),
        keyed(3, message("a", "x")),
    ];
    for publish in &publishes {
        assert!(!is_duplicate(&mut rig, &mut peer, publish));
    }
    rig.call(&mut peer, Request::Define(Define::DeleteTopic(name("t")))).expect("delete failed");

    let state = rig.shard.logged();
    let loaded = load_pages(Export::new(state.freeze(), 0)).expect("invalid snapshot").state;
    assert_eq!(loaded.content_hash(), state.content_hash());
    for (key, is_known) in [(0, true), (1, false), (2, true), (3, true)] {
        let original = state.original_publish(&[key; 16], rig.now.wall_ms);
        assert_eq!(original.is_some(), is_known, "key {key}");
        assert_eq!(loaded.original_publish(&[key; 16], rig.now.wall_ms), original, "key {key}");
    }

    assert!(!is_duplicate(&mut rig, &mut peer, &publishes[1]), "the topic is a new one");
    assert!(is_duplicate(&mut rig, &mut peer, &publishes[1]));
    rig.assert_log_matches_state();
}
