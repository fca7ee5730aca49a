//! Tests of rooms and watchers, without a broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::{EventPublisher, PresenceChange, PresenceGuard, PresenceWatcher, Registry, UserPage};
use crate::access::Principal;
use crate::limits::{
    PRESENCE_BACKLOG_BYTES_MAX, PRESENCE_CHANGES_MAX, PRESENCE_CHANGES_TOTAL_MAX, PRESENCE_USERS_MAX,
};
use crate::types::fence::Fence;
use crate::types::name::Name;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Returns a user who may read the topics that start with `room`.
fn user(login: &str) -> Principal {
    Principal::reader(name(login), name("/"), "^room")
}

fn join_topics(registry: &Registry, principal: &Principal, topics: &[&str]) -> PresenceGuard {
    let topics = topics.iter().copied().map(name).collect();
    registry.join(principal, &name("/"), topics, &Fence::default(), 7)
}

fn join(registry: &Registry, login: &str) -> PresenceGuard {
    join_topics(registry, &Principal::new(name(login), Vec::new(), Vec::new()), &["room"])
}

fn page(registry: &Registry, after: Option<&str>, limit: usize) -> UserPage {
    registry.users(&user("reader"), &name("/"), &name("room"), after, limit)
}

fn drain(watcher: &mut PresenceWatcher) -> Vec<String> {
    let mut events = Vec::new();
    while let Poll::Ready(event) = watcher.poll_next(&mut Context::from_waker(Waker::noop())) {
        events.push(match event.change {
            PresenceChange::Sync(page) => format!("{} sync {}/{}", event.topic, page.users.len(), page.total),
            PresenceChange::Join(joined) => format!("{} join {}", event.topic, joined.user),
            PresenceChange::Leave(left) => format!("{} leave {}", event.topic, left.user),
        });
    }
    events
}

#[test]
fn a_user_joins_with_the_first_subscription_and_leaves_with_the_last() {
    let registry = Registry::default();
    let ann = join_topics(&registry, &user("ann"), &["room", "room.b", "room"]);
    let mut watcher = ann.watch();
    assert_eq!(drain(&mut watcher), ["room sync 1/1", "room.b sync 1/1"]);
    let first = join(&registry, "bob");
    let second = join(&registry, "bob");
    let counts: Vec<_> = page(&registry, None, 10).users.iter().map(|user| user.connections).collect();
    assert_eq!(counts, [1, 2]);
    drop(first);
    assert_eq!(drain(&mut watcher), ["room join bob"]);
    drop(second);
    assert_eq!(drain(&mut watcher), ["room leave bob"]);
    assert_eq!(registry.buffered.load(Ordering::Relaxed), 0);

    let rooms = registry.rooms(&name("/"), &Fence::default());
    drop((ann, watcher));
    assert_eq!((rooms.count(), registry.buffered.load(Ordering::Relaxed)), (0, 0));
}

#[test]
fn an_owner_that_gives_up_its_shard_reports_no_leaves() {
    let registry = Registry::default();
    let fence = Fence::conditional(Box::new(|| true));
    let ann = registry.join(&user("ann"), &name("/"), vec![name("room")], &fence, 7);
    let bob = join(&registry, "bob");
    let mut watcher = ann.watch();
    assert_eq!(drain(&mut watcher), ["room sync 2/2"]);
    fence.drain();
    drop(bob);
    assert!(drain(&mut watcher).is_empty());
}

#[test]
fn pages_list_every_user_once_and_in_order() {
    for count in [1, 7, 32, 33, 10_000] {
        let registry = Registry::default();
        let logins: Vec<_> = (0..count).map(|number| format!("u{number:05}")).collect();
        let present: Vec<_> = logins.iter().rev().map(|login| join(&registry, login)).collect();
        let mut listed = Vec::new();
        let mut after = None;
        loop {
            let page = page(&registry, after.as_deref(), 1 + count / 5);
            assert!(page.total == count && !page.users.is_empty());
            listed.extend(page.users.iter().map(|present| present.user.to_string()));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(listed, logins);
        let bounded = count.min(PRESENCE_USERS_MAX);
        assert_eq!(page(&registry, None, usize::MAX).users.len(), bounded);
        assert_eq!(drain(&mut present[0].watch()), [format!("room sync {bounded}/{count}")]);
    }
}

#[test]
fn a_slow_watcher_gets_a_sync_and_holds_a_bounded_buffer() {
    let registry = Registry::default();
    let ann = join(&registry, "ann");
    let mut slow = ann.watch();
    let mut fast = ann.watch();
    assert_eq!((drain(&mut slow).len(), drain(&mut fast).len()), (1, 1));
    for _ in 0..PRESENCE_CHANGES_MAX {
        drop(join(&registry, "bob"));
        assert_eq!(drain(&mut fast), ["room join bob", "room leave bob"]);
    }
    assert_eq!(registry.buffered.load(Ordering::Relaxed), PRESENCE_CHANGES_MAX);
    let bob = join(&registry, "bob");
    assert_eq!(drain(&mut slow), ["room sync 2/2"]);
    drop(bob);
    assert_eq!(drain(&mut slow), ["room leave bob"]);
    drop(fast);
    assert_eq!(registry.buffered.load(Ordering::Relaxed), 0);
}

#[test]
fn a_room_keeps_only_its_newest_change_while_the_shared_budget_is_used_up() {
    let registry = Registry::default();
    let ann = join(&registry, "ann");
    let mut watcher = ann.watch();
    drain(&mut watcher);
    registry.buffered.fetch_add(PRESENCE_CHANGES_TOTAL_MAX, Ordering::Relaxed);
    let _bob = join(&registry, "bob");
    assert_eq!(drain(&mut watcher), ["room join bob"]);
    let _others = ["cy", "di", "ed"].map(|login| join(&registry, login));
    assert_eq!(registry.buffered.load(Ordering::Relaxed), PRESENCE_CHANGES_TOTAL_MAX + 1);
    assert_eq!(drain(&mut watcher), ["room sync 5/5"]);
}

#[test]
fn anonymous_clients_are_not_listed_and_anonymous_readers_see_no_names() {
    let registry = Registry::default();
    let visitor = user("visitor").anonymous_reader();
    let reader = join_topics(&registry, &visitor, &["room"]);
    let _open = join(&registry, "anonymous");
    let mut watcher = reader.watch();
    assert_eq!(drain(&mut watcher), ["room sync 0/0"]);
    let _ann = join_topics(&registry, &user("ann"), &["room", "secret"]);
    assert_eq!(drain(&mut watcher), ["room sync 0/1"]);
    let users = |principal, vhost, topic| registry.users(principal, &name(vhost), &name(topic), None, 10);
    assert_eq!(users(&visitor, "/", "room"), UserPage { total: 1, ..UserPage::default() });
    let bob = user("bob");
    let admin = Principal::unrestricted(name("admin"));
    assert_eq!(users(&bob, "/", "secret"), UserPage::default());
    assert_eq!(users(&admin, "other", "room"), UserPage::default());
}

#[test]
fn a_change_wakes_a_waiting_watcher_once() {
    struct Counter(AtomicUsize);
    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let registry = Registry::default();
    let counter = Arc::new(Counter(AtomicUsize::new(0)));
    let ann = join(&registry, "ann");
    let mut watcher = ann.watch();
    drain(&mut watcher);
    assert!(watcher.poll_next(&mut Context::from_waker(&Arc::clone(&counter).into())).is_pending());
    let _others = ["bob", "cy"].map(|login| join(&registry, login));
    assert_eq!(counter.0.load(Ordering::Relaxed), 1);
    assert_eq!(drain(&mut watcher), ["room join bob", "room join cy"]);
}

#[test]
fn the_backlog_holds_only_events_that_have_a_receiver_and_fit_its_budget() {
    struct Stalled(Arc<AtomicUsize>);
    impl EventPublisher for Stalled {
        fn has_receiver(&self, _: &Name, topic: &Name) -> bool {
            *topic == "room"
        }
        fn wake(&self) {}
        fn count_dropped(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let registry = Registry::default();
    let dropped = Arc::new(AtomicUsize::new(0));
    registry.backlog.set_publisher(Box::new(Stalled(Arc::clone(&dropped))));
    let mut ann = user("ann");
    ann.set_presence_info(&serde_json::json!({"a": "x".repeat(1016)})).unwrap();
    drop(join_topics(&registry, &ann, &["room.b"]));
    assert!(registry.backlog.is_empty());

    let _bob = join(&registry, "bob");
    for _ in 0..20_000 {
        drop(join_topics(&registry, &ann, &["room"]));
    }
    let kept = std::iter::from_fn(|| registry.backlog.pop()).count();
    assert!((20_000..PRESENCE_BACKLOG_BYTES_MAX / 1024).contains(&kept), "{kept}");
    assert_eq!(kept + dropped.load(Ordering::Relaxed), 40_002);
    assert!(registry.backlog.is_empty());
}
