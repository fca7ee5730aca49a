//! What a subscription is not shown: what it is too late for, and what its user may not read.

use super::*;
use crate::feed::slow::newest;
use crate::feed::{Reader as Rights, Slow};
use crate::types::principal::{Grant, Principal};

fn of_topic(topic: &'static str, position: u64) -> SharedEvent {
    let FeedEvent { kept, cursor, frame, origin, .. } = event(position, true);
    Arc::new(FeedEvent::new(Name::from_static(topic), kept, cursor, Envelope::default(), frame, origin))
}

#[test]
fn one_that_drops_the_oldest_is_never_further_behind_than_it_says() {
    let mut world = World::new();
    let mut reader = world.subscribe(Start::Live);
    reader.subscription.when_slow(Slow::DropsOldest(2));
    world.publish_kept(2);
    reader.read_all();
    assert!(reader.lost.is_empty(), "it keeps up");
    world.publish_kept(4);
    reader.read_all();
    let all = world.kept_above(0);
    assert_eq!(reader.positions, [all[0], all[1], all[4], all[5]]);
    assert_eq!(reader.lost, [(None, all[3])], "it is told what it went on behind");
    world.publish_kept(30);
    reader.read_all();
    assert_eq!((reader.positions.len(), reader.lost.len()), (6, 2));
    assert_eq!(world.store.with(|shelf| shelf.pages), 0, "nothing is read for it");
}

#[test]
fn one_that_wants_the_latest_only_gets_the_newest_of_each_topic() {
    let events = [("a", 1), ("b", 2), ("a", 3), ("c", 4), ("a", 5)].map(|(topic, at)| of_topic(topic, at));
    assert_eq!(newest(&events), [false, true, false, true, true]);
    let mut world = World::new();
    let mut reader = world.subscribe(Start::Live);
    reader.subscription.when_slow(Slow::LatestOnly);
    world.publish_kept(3);
    reader.read_all();
    assert_eq!((reader.positions.as_slice(), reader.lost.len()), (&world.kept_above(0)[2..], 0));
    world.publish_kept(30);
    reader.read_all();
    assert_eq!(reader.lost.len(), 1, "the newest of another topic may have been among those");
    assert_eq!(reader.positions.last(), world.kept_above(0).last());
}

#[test]
fn what_was_asked_for_at_the_start_is_replayed_whole_first() {
    let mut world = World::new();
    world.publish_kept(20);
    let mut reader = world.subscribe(Start::After(Lsn(0)));
    reader.subscription.when_slow(Slow::DropsOldest(1));
    world.store.with(|shelf| shelf.page = 3);
    reader.read_all();
    assert_eq!((reader.positions.as_slice(), reader.lost.len()), (world.kept_above(0).as_slice(), 0));
}

#[test]
fn topics_that_the_user_may_not_read_are_left_out_live_and_replayed() {
    let rights = |pattern: &str| {
        let (vhost, read) = (Name::from_static("/"), regex_lite::Regex::new(pattern).ok());
        let grant = Grant { vhost: vhost.clone(), configure: None, write: None, read };
        Some(Rights::new(Principal::new(Name::from_static("ann"), Vec::new(), vec![grant]), vhost))
    };
    for (pattern, count) in [("^t$", 22), ("^u$", 0)] {
        let mut world = World::new();
        world.publish_kept(20);
        let mut reader = world.subscribe(Start::After(Lsn(0)));
        reader.subscription = reader.subscription.read_by(rights(pattern));
        reader.read_all();
        world.publish_kept(2);
        reader.read_all();
        assert_eq!((reader.positions.len(), reader.lost.len()), (count, 0), "{pattern}");
        assert!(!reader.poll(1), "it waits for more");
    }
}
