//! Browsing a queue without consuming its messages.

use framegate_storage::BodyRef;

use super::rig::{Peer, Rig, consumer, frame, message, name, queue, text};
use crate::record::{Body, Record};
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::ids::Seq;
use crate::types::request::{Browse, Browsed, Define, Publish, Reply, Request};

/// Browses the queue `q`. Returns each body with whether it is leased or delayed, and whether more messages
/// follow.
fn browse_page(
    rig: &mut Rig,
    peer: &mut Peer,
    after: Option<u64>,
    max: u32,
    bytes_max: u64,
) -> (Vec<(String, bool)>, bool) {
    let browse = Browse { queue: name("q"), after: after.map(Seq), max, bytes_max };
    match rig.call(peer, Request::Browse(browse)) {
        Ok(Reply::Browsed { messages, more }) => {
            let browsed =
                |m: &Browsed| (String::from_utf8(m.frame.data().to_vec()).expect("invalid UTF-8"), m.held);
            (messages.iter().map(browsed).collect(), more)
        }
        other => panic!("unexpected result: {other:?}"),
    }
}

#[test]
fn browse_returns_messages_in_every_state_without_consuming_them() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "leased"));
    rig.put(&mut peer, Publish { delay_ms: 1000, ..message("q", "late") });
    rig.put(&mut peer, message("q", "ready"));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(1)))]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["leased"]);
    let all = vec![("leased".to_owned(), true), ("late".to_owned(), true), ("ready".to_owned(), false)];
    for _ in 0..2 {
        assert_eq!(browse_page(&mut rig, &mut peer, None, 10, 1 << 20), (all.clone(), false));
    }
    let mut other = rig.connect();
    rig.send(&mut other, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    assert_eq!(
        other.deliveries().iter().map(|d| (text(d), d.redelivered)).collect::<Vec<_>>(),
        [("ready".to_owned(), false)]
    );
}

#[test]
fn browse_pages_by_count_and_size() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    for body in ["a", "b", "c"] {
        rig.put(&mut peer, message("q", body));
    }
    let ready = |bodies: &[&str]| bodies.iter().map(|b| ((*b).to_owned(), false)).collect::<Vec<_>>();
    assert_eq!(browse_page(&mut rig, &mut peer, None, 2, 1 << 20), (ready(&["a", "b"]), true));
    assert_eq!(browse_page(&mut rig, &mut peer, Some(2), 2, 1 << 20), (ready(&["c"]), false));
    assert_eq!(browse_page(&mut rig, &mut peer, Some(u64::MAX), 2, 1 << 20), (ready(&[]), false));
    let frame_len = frame("a").as_bytes().len() as u64;
    assert_eq!(browse_page(&mut rig, &mut peer, None, 9, 2 * frame_len), (ready(&["a", "b"]), true));
    assert_eq!(
        browse_page(&mut rig, &mut peer, None, 9, 0),
        (ready(&["a"]), true),
        "the first message ignores the size limit"
    );
}

#[test]
fn browse_reads_uncached_bodies() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.put(&mut peer, message("q", "b"));
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.put(&mut peer, message("q", "c"));
    let request = Browse { queue: name("q"), after: None, max: 10, bytes_max: 1 << 20 };
    rig.send(&mut peer, vec![Request::Browse(request)]);
    let browsed = rig.wait_for_browse(&mut peer);
    let texts: Vec<_> =
        browsed.iter().map(|m| String::from_utf8_lossy(m.frame.data()).into_owned()).collect();
    assert_eq!(texts, ["a", "b", "c"]);
}

#[test]
fn browse_rejects_missing_and_inaccessible_queues() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let mut other = rig.connect();
    let browse = |queue| Request::Browse(Browse { queue: name(queue), after: None, max: 1, bytes_max: 1 });
    assert!(matches!(rig.call(&mut peer, browse("q")), Err(BrokerError::NotFound { .. })));
    let spec = QueueSpec { name: name("q"), exclusive: true, ..Default::default() };
    rig.call(&mut peer, Request::Define(Define::Queue(spec))).expect("declare failed");
    assert!(matches!(rig.call(&mut other, browse("q")), Err(BrokerError::Locked { .. })));
    assert!(matches!(rig.call(&mut peer, browse("q")), Ok(Reply::Browsed { more: false, .. })));
}

#[test]
fn browsing_an_unreadable_body_raises_the_read_alarm_until_it_is_read() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.put(&mut peer, message("q", "b"));
    let id = rig.shard.topology().queue("/", "q").unwrap();
    let seq = Seq(2);
    let intact = rig.shard.log().body_location(id, seq.0).unwrap();
    let truncated = BodyRef { len: 3, ..intact };
    rig.shard.bodies_mut().remove(id, seq);
    let relocate = |rig: &mut Rig, location| {
        rig.shard.log_mut().append(Record::Move { queue: id, seq, body: Body::At(location) });
    };

    for (location, messages, alarms) in [(truncated, 1, 1), (intact, 2, 0), (truncated, 1, 1)] {
        relocate(&mut rig, location);
        let request = Browse { queue: name("q"), after: None, max: 10, bytes_max: 1 << 20 };
        rig.send(&mut peer, vec![Request::Browse(request)]);
        assert_eq!(rig.wait_for_browse(&mut peer).len(), messages);
        assert_eq!(rig.shared().read_alarm.count(), alarms);
    }

    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    assert_eq!(peer.texts(), ["a"]);
    assert_eq!(rig.shared().read_alarm.count(), 1, "the queue must be counted once");
    relocate(&mut rig, intact);
    rig.wait(1000);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["b"]);
    assert_eq!(rig.shared().read_alarm.count(), 0);
}
