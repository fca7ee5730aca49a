//! Tests starting, pausing and cancelling subscriptions.

use std::sync::atomic::Ordering;

use framegate_broker::feed::batch;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Duration, Instant, timeout};

use super::fake_broker::{SLOW_START, delivery};
use super::{FakeSession, Fixture};
use crate::driver::limits::FEED_ITEMS_MAX;

async fn assert_no_output(fixture: &mut Fixture) {
    let mut byte = [0];
    let read = timeout(Duration::from_secs(1), fixture.client.read_exact(&mut byte)).await;
    assert!(read.is_err(), "got {byte:?}");
}

#[tokio::test(start_paused = true)]
async fn items_reach_the_session_until_it_unsubscribes() {
    let mut fixture = Fixture::start();
    fixture.send("sub t\n").await;
    fixture.expect("subscribed 1\n").await;
    fixture.broker.publish(0, "one");
    fixture.broker.publish(0, "two");
    fixture.expect("1: one\n1: two\n").await;
    fixture.send("unsub 1\necho gone\n").await;
    fixture.expect("gone\n").await;
    assert!(!fixture.broker.feed_is_live(0));
}

#[tokio::test(start_paused = true)]
async fn batch_writes_an_event_and_leaves_a_full_socket_to_the_task() {
    let mut fixture = Fixture::new(256, 1 << 20, FakeSession::default());
    fixture.send("sub t\n").await;
    fixture.expect("subscribed 1\n").await;
    for len in [10, 10, 1000, batch::DEFERRED_BYTES_MAX + 1, 10] {
        assert_no_output(&mut fixture).await;
        let text = "x".repeat(len);
        let before = fixture.metrics.bytes_out_total.load(Ordering::Relaxed);
        batch::deliver(|| fixture.broker.publish(0, &text));
        assert!(fixture.metrics.bytes_out_total.load(Ordering::Relaxed) > before, "{len}");
        fixture.expect(&format!("1: {text}\n")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_precede_a_stop_are_delivered() {
    for count in [1, 3 * FEED_ITEMS_MAX] {
        let mut fixture = Fixture::start();
        fixture.send("sub t\n").await;
        fixture.expect("subscribed 1\n").await;
        for _ in 0..count {
            fixture.broker.publish(0, "last");
        }
        fixture.stop.send_replace(true);
        fixture.expect_end(&format!("{}draining\n", "1: last\n".repeat(count))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn paused_subscription_keeps_its_position() {
    let mut fixture = Fixture::start();
    fixture.send("sub t\nsub u\n").await;
    fixture.expect("subscribed 1\nsubscribed 2\n").await;
    fixture.send("pause\necho paused\n").await;
    fixture.expect("paused\n").await;
    for text in ["a", "b", "c"] {
        fixture.broker.publish(0, text);
    }
    fixture.expect("1: a\n").await;
    assert_no_output(&mut fixture).await;
    fixture.broker.publish(1, "x");
    fixture.expect("2: x\n").await;
    fixture.send("resume 1\n").await;
    fixture.expect("1: b\n1: c\n").await;
}

#[tokio::test(start_paused = true)]
async fn event_polls_only_its_own_subscription_among_many() {
    let mut fixture = Fixture::start();
    for id in 1..=100 {
        fixture.send("sub t\n").await;
        fixture.expect(&format!("subscribed {id}\n")).await;
    }
    assert_no_output(&mut fixture).await;
    for index in [0, 57, 99] {
        fixture.broker.take_feed_polls();
        fixture.broker.publish(index, "event");
        fixture.expect(&format!("{}: event\n", index + 1)).await;
        assert_no_output(&mut fixture).await;
        assert_eq!(
            fixture.broker.take_feed_polls(),
            2,
            "one poll takes the event, and one waits for the next"
        );
    }

    fixture.send("unsub 1\npause\necho paused\n").await;
    fixture.expect("paused\n").await;
    fixture.broker.publish(7, "a");
    fixture.expect("8: a\n").await;
    fixture.broker.publish(7, "b");
    assert_no_output(&mut fixture).await;
    fixture.send("resume 8\n").await;
    fixture.expect("8: b\n").await;
}

#[tokio::test(start_paused = true)]
async fn subscription_errors_reach_the_session() {
    let mut fixture = Fixture::start();
    fixture.send("sub secret\n").await;
    fixture.expect("secrets is not supported by this version\n").await;
    for _ in 0..100 {
        fixture.send("sub t\n").await;
    }
    for id in 2..=101 {
        fixture.expect(&format!("subscribed {id}\n")).await;
    }
    fixture.send("sub t\n").await;
    fixture.expect("limit reached: at most 100 subscriptions per connection\n").await;
}

#[tokio::test(start_paused = true)]
async fn subscription_cancelled_while_starting_delivers_nothing() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.broker.blocked.send_replace(true);
    fixture.send("sub t\nunsub 1\necho x\n").await;
    fixture.expect("x\n").await;
    fixture.broker.blocked.send_replace(false);
    assert_no_output(&mut fixture).await;
    assert!(!fixture.broker.feed_is_live(0));
}

#[tokio::test(start_paused = true)]
async fn changing_user_cancels_subscriptions() {
    let mut fixture = Fixture::start();
    fixture.send("sub t\n").await;
    fixture.expect("subscribed 1\n").await;
    fixture.send("login alice\n").await;
    fixture.expect("welcome alice\n").await;
    assert!(fixture.broker.feed_is_live(0), "the same user keeps its subscriptions");
    fixture.send("login bob\n").await;
    fixture.expect("welcome bob\n").await;
    assert!(!fixture.broker.feed_is_live(0));
}

#[tokio::test(start_paused = true)]
async fn slow_reader_receives_every_item() {
    let mut fixture = Fixture::new(1024, 1 << 20, FakeSession::default());
    fixture.send("sub t\n").await;
    fixture.expect("subscribed 1\n").await;
    let text = "y".repeat(100_000);
    for _ in 0..50 {
        fixture.broker.publish(0, &text);
    }
    let line = format!("1: {text}\n");
    for _ in 0..50 {
        fixture.expect(&line).await;
    }
}

/// Subscribes and receives one event, after which the connection is idle until the next one.
async fn start_subscriber(fixture: &mut Fixture) {
    fixture.send("sub t\n").await;
    fixture.expect("subscribed 1\n").await;
    fixture.broker.publish(0, "first");
    fixture.expect("1: first\n").await;
    assert_no_output(fixture).await;
}

#[tokio::test(start_paused = true)]
async fn subscriber_still_handles_input_effects_and_shutdown() {
    let mut fixture = Fixture::start();
    start_subscriber(&mut fixture).await;
    fixture.send("echo input\n").await;
    fixture.expect("input\n").await;
    fixture.broker.publish(0, "event");
    fixture.expect("1: event\n").await;
    fixture.broker.emit(vec![delivery("effect")]);
    fixture.expect("effect\n").await;
    fixture.stop.send_replace(true);
    fixture.expect_end("draining\n").await;
}

#[tokio::test(start_paused = true)]
async fn actions_that_an_event_causes_are_performed() {
    let mut fixture = Fixture::start();
    start_subscriber(&mut fixture).await;
    fixture.broker.publish(0, "!ask");
    fixture.expect("1: !ask\n").await;
    assert_eq!(fixture.broker.batch().await, [2]);
    fixture.broker.publish(0, "!sub u");
    fixture.expect("1: !sub u\nsubscribed 3\n").await;
    assert_no_output(&mut fixture).await;
    fixture.broker.publish(1, "!quit");
    fixture.expect_end("3: !quit\nbye\n").await;
}

#[tokio::test(start_paused = true)]
async fn subscriber_is_ticked_on_request_and_on_time() {
    let mut fixture = Fixture::new(1024, 1 << 20, FakeSession::ticking(Duration::from_secs(60)));
    // The second tick follows the login.
    fixture.expect("tick 0\ntick 0\n").await;
    start_subscriber(&mut fixture).await;
    fixture.broker.publish(0, "!tick");
    fixture.expect("1: !tick\ntick 1000\ntick 61000\n").await;
}

#[tokio::test(start_paused = true)]
async fn connection_handles_input_after_its_last_subscription_and_with_the_next() {
    let mut fixture = Fixture::start();
    start_subscriber(&mut fixture).await;
    fixture.broker.publish(0, "!unsub 1");
    fixture.expect("1: !unsub 1\n").await;
    fixture.send("sub u\n").await;
    fixture.expect("subscribed 2\n").await;
    fixture.send("echo input\n").await;
    fixture.expect("input\n").await;
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_has_another_write_timeout_to_read_why_it_was_closed() {
    let text = "y".repeat(2000);
    for resumes_reading in [true, false] {
        let mut fixture = Fixture::new(1024, 1 << 20, FakeSession::announcing());
        start_subscriber(&mut fixture).await;
        fixture.broker.publish(0, &text);
        tokio::time::sleep(Duration::from_secs(59)).await;
        assert_eq!(fixture.broker.open_connections(), 0, "only the socket remains");
        let metrics = std::sync::Arc::clone(&fixture.metrics);
        if resumes_reading {
            fixture.expect_end(&format!("1: {text}\nslow_consumer\n")).await;
        } else {
            fixture.task.await.unwrap();
        }
        assert_eq!(metrics.slow_closed_total.load(Ordering::Relaxed), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn subscriber_that_does_not_read_is_closed() {
    let mut fixture = Fixture::new(1024, 1 << 20, FakeSession::default());
    start_subscriber(&mut fixture).await;
    fixture.broker.publish(0, &"y".repeat(2000));
    fixture.task.await.unwrap();
    assert_eq!(fixture.metrics.slow_closed_total.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn later_request_waits_for_a_subscription_even_behind_unread_output() {
    for output in ["", "flood 100\n"] {
        let mut fixture = Fixture::start();
        let started = Instant::now();
        fixture.send(&format!("{output}ask\nsub slow\nawait\nask\n")).await;
        assert_eq!((fixture.broker.batch().await, started.elapsed()), (vec![1], Duration::ZERO));
        assert_eq!((fixture.broker.batch().await, started.elapsed()), (vec![3], SLOW_START));
        assert!(fixture.broker.feed_is_live(0));
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_request_is_submitted_if_the_subscription_never_starts() {
    for (topic, end) in [("secret", ""), ("slow", "unsub 1\n"), ("slow", "quit\n")] {
        let mut fixture = Fixture::start();
        let started = Instant::now();
        fixture.send(&format!("sub {topic}\nawait\nask\n{end}")).await;
        assert_eq!((fixture.broker.batch().await, started.elapsed()), (vec![2], Duration::ZERO), "{end}");
    }
}
