//! Events withheld by slow-consumer policies and read permissions.

use super::*;
use crate::access::{Grant, Principal};
use crate::feed::slow::latest_per_topic;
use crate::feed::{SlowConsumerPolicy, TopicAuthorizer};

fn topic_event(topic: &'static str, position: u64) -> SharedEvent {
    let FeedEvent { kept, cursor, frame, origin, .. } = event(position, true);
    Arc::new(FeedEvent::new(Name::from_static(topic), kept, cursor, Envelope::default(), frame, origin))
}

#[test]
fn drop_oldest_bounds_the_backlog() {
    let mut feed = Fixture::new();
    let mut reader = feed.subscribe(Start::Live);
    reader.subscription.set_slow_consumer_policy(SlowConsumerPolicy::DropsOldest(2));
    feed.publish_retained(2);
    reader.read_all();
    assert!(reader.lost.is_empty(), "no loss within the limit");
    feed.publish_retained(4);
    reader.read_all();
    let all = feed.retained_after(0);
    assert_eq!(reader.positions, [all[0], all[1], all[4], all[5]]);
    assert_eq!(reader.lost, [(None, all[3])], "the notice gives the resume position");
    feed.publish_retained(30);
    reader.read_all();
    assert_eq!((reader.positions.len(), reader.lost.len()), (6, 2));
    assert_eq!(feed.store.with(|store| store.pages), 0, "the store is never read");
}

#[test]
fn latest_only_delivers_the_newest_event_per_topic() {
    let events = [("a", 1), ("b", 2), ("a", 3), ("c", 4), ("a", 5)].map(|(topic, at)| topic_event(topic, at));
    assert_eq!(latest_per_topic(&events), [false, true, false, true, true]);
    let mut feed = Fixture::new();
    let mut reader = feed.subscribe(Start::Live);
    reader.subscription.set_slow_consumer_policy(SlowConsumerPolicy::LatestOnly);
    feed.publish_retained(3);
    reader.read_all();
    assert_eq!((reader.positions.as_slice(), reader.lost.len()), (&feed.retained_after(0)[2..], 0));
    feed.publish_retained(30);
    reader.read_all();
    assert_eq!(reader.lost.len(), 1, "another topic's newest event may have been evicted");
    assert_eq!(reader.positions.last(), feed.retained_after(0).last());
}

#[test]
fn lossy_policy_does_not_apply_to_the_initial_replay() {
    let mut feed = Fixture::new();
    feed.publish_retained(20);
    let mut reader = feed.subscribe(Start::After(Lsn(0)));
    reader.subscription.set_slow_consumer_policy(SlowConsumerPolicy::DropsOldest(1));
    feed.store.with(|store| store.page = 3);
    reader.read_all();
    assert_eq!((reader.positions.as_slice(), reader.lost.len()), (feed.retained_after(0).as_slice(), 0));
}

#[test]
fn unauthorized_topics_are_filtered_live_and_in_replay() {
    let authorizer = |pattern: &str| {
        let vhost = Name::from_static("/");
        let grant = Grant::parse(vhost.clone(), "", "", pattern).expect("valid pattern");
        Some(TopicAuthorizer::new(Principal::new(Name::from_static("ann"), Vec::new(), vec![grant]), vhost))
    };
    for (pattern, count) in [("^t$", 22), ("^u$", 0)] {
        let mut feed = Fixture::new();
        feed.publish_retained(20);
        let mut reader = feed.subscribe(Start::After(Lsn(0)));
        reader.subscription = reader.subscription.with_authorizer(authorizer(pattern));
        reader.read_all();
        feed.publish_retained(2);
        reader.read_all();
        assert_eq!((reader.positions.len(), reader.lost.len()), (count, 0), "{pattern}");
        assert!(!reader.poll(1), "the subscription stays open");
    }
}

#[test]
fn position_passes_unreadable_events_and_a_renewal_widens_the_subscription() {
    let reader_of = |pattern: &str| {
        let grant = Grant::parse(Name::from_static("/"), "", "", pattern).expect("valid pattern");
        Principal::new(Name::from_static("ann"), Vec::new(), vec![grant])
    };
    let mut feed = Fixture::new();
    let mut reader = feed.subscribe(Start::Live);
    let authorizer = TopicAuthorizer::new(reader_of("^u$"), Name::from_static("/"));
    reader.subscription = reader.subscription.with_authorizer(Some(authorizer));
    feed.publish_retained(2);
    reader.read_all();
    assert_eq!((reader.seqs.len(), reader.subscription.position().position), (0, Lsn(feed.position)));

    reader.subscription.set_principal(&reader_of("^[tu]$"));
    let before = Lsn(feed.position);
    feed.publish_retained(1);
    assert_eq!(reader.subscription.position().position, before, "an unread event is not passed");
    reader.read_all();
    assert_eq!(reader.seqs, [3]);
}
