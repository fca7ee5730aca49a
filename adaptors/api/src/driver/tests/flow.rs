//! Tests batching, backpressure, the delivery window and logins.

use framegate_broker::{Effect, Query, Reply, Request, RequestId, Stats};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Duration, Instant, timeout};

use super::fake_broker::delivery;
use super::{FakeSession, Fixture};
use crate::driver::limits::{REPLIES_WAITING_MAX, REPLY_BYTES_MAX};
use crate::session::{Progress, Session as _};

fn reply(id: u64) -> Effect {
    Effect::Reply(RequestId(id), Ok(Reply::Stats(Stats::default())))
}

#[tokio::test(start_paused = true)]
async fn requests_of_one_read_are_one_batch() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\nask\nask\necho x\nask\n").await;
    fixture.expect("up\nx\n").await;
    assert_eq!(fixture.broker.batch().await, [1, 2, 3]);
    fixture.broker.emit(vec![reply(1), reply(2), reply(3)]);
    fixture.expect("reply 1\nreply 2\nreply 3\n").await;
}

#[tokio::test(start_paused = true)]
async fn output_of_work_that_still_waits_is_written() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.send("work blocked again\n").await;
    fixture.expect("blocked again\n").await;
}

#[tokio::test(start_paused = true)]
async fn blocked_batch_stops_reading_but_not_deliveries() {
    let mut fixture = Fixture::new(64, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.broker.blocked.send_replace(true);
    fixture.send("ask\n").await;
    tokio::time::sleep(Duration::from_millis(1)).await;
    // The pipe holds 64 bytes, so this write completes only if the server reads.
    let line = "echo 123456789\n".repeat(10);
    let sent = timeout(Duration::from_secs(5), fixture.client.write_all(line.as_bytes())).await;
    assert!(sent.is_err(), "the socket was read");
    fixture.broker.emit(vec![delivery("pushed")]);
    fixture.expect("pushed\n").await;
    assert!(!fixture.broker.has_batch());
    fixture.broker.blocked.send_replace(false);
    fixture.expect("123456789\n").await;
    assert_eq!(fixture.broker.batch().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn unread_replies_pause_reading() {
    let mut fixture = Fixture::new(64, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    // This output blocks the pipe but stays below the byte limit.
    fixture.send("flood 1\n").await;
    tokio::time::sleep(Duration::from_millis(1)).await;
    for id in 1..=20 {
        fixture.broker.emit(vec![reply(id)]);
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    fixture.send("ask\n").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!fixture.broker.has_batch(), "reading must be paused");
    fixture.expect(&"x".repeat(1024)).await;
    let replies: String = (1..=20).map(|id| format!("reply {id}\n")).collect();
    fixture.expect(&replies).await;
    assert_eq!(fixture.broker.batch().await, [1]);
}

/// Returns a connection that has written the first byte of a large delivery.
async fn with_unread_delivery() -> Fixture {
    let mut fixture = Fixture::new(64, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.broker.emit(vec![delivery(&"d".repeat(2 * REPLY_BYTES_MAX))]);
    fixture.expect("d").await;
    fixture
}

async fn is_reading(fixture: &mut Fixture) -> bool {
    tokio::time::sleep(Duration::from_millis(1)).await;
    fixture.send("ask\n").await;
    timeout(Duration::from_secs(1), fixture.broker.batch()).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn unread_deliveries_do_not_pause_reading() {
    let mut fixture = with_unread_delivery().await;
    for _ in 0..REPLIES_WAITING_MAX {
        fixture.broker.emit(vec![delivery("d")]);
    }
    assert!(is_reading(&mut fixture).await);
}

#[tokio::test(start_paused = true)]
async fn unread_confirms_pause_reading_at_their_limit() {
    let mut fixture = with_unread_delivery().await;
    for _ in 1..REPLIES_WAITING_MAX {
        fixture.broker.emit(vec![Effect::Confirmed { upto: RequestId(1) }]);
    }
    assert!(is_reading(&mut fixture).await);
    fixture.broker.emit(vec![Effect::Confirmed { upto: RequestId(1) }]);
    assert!(!is_reading(&mut fixture).await);
}

#[tokio::test(start_paused = true)]
async fn replies_behind_a_delivery_pause_reading_at_their_limit() {
    let mut fixture = with_unread_delivery().await;
    fixture.send(&format!("flood {}\n", REPLY_BYTES_MAX / 1024)).await;
    assert!(is_reading(&mut fixture).await);
    fixture.send("flood 1\n").await;
    assert!(!is_reading(&mut fixture).await);
}

#[tokio::test(start_paused = true)]
async fn input_that_waits_for_a_reply_does_not_wait_for_unread_deliveries() {
    let mut fixture = with_unread_delivery().await;
    fixture.send("ask\nwait\nask\n").await;
    assert_eq!(fixture.broker.batch().await, [1]);
    fixture.broker.emit(vec![reply(1)]);
    let batch = timeout(Duration::from_secs(1), fixture.broker.batch()).await;
    assert_eq!(batch.expect("the request is read"), [2]);
}

#[tokio::test(start_paused = true)]
async fn session_is_notified_while_reading_is_paused() {
    let mut fixture = Fixture::new(64, 1 << 20, FakeSession::ticking(Duration::from_secs(5)));
    fixture.expect("tick 0\n").await;
    fixture.expect("tick 0\n").await;
    fixture.expect("tick 5000\n").await;
    fixture.broker.blocked.send_replace(true);
    fixture.send("ask\n").await;
    fixture.expect("tick 10000 unread\ntick 15000 unread\n").await;
    fixture.broker.blocked.send_replace(false);
    assert_eq!(fixture.broker.batch().await, [1]);
    fixture.expect("tick 20000\n").await;
}

#[tokio::test(start_paused = true)]
async fn window_reopens_when_deliveries_are_written() {
    let mut fixture = Fixture::new(256, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    let body = "d".repeat(1000);
    let effects = vec![delivery(&body), delivery("small")];
    let window: usize =
        effects.iter().map(|e| if let Effect::Delivery(d) = e { d.window_bytes() } else { 0 }).sum();
    fixture.broker.emit(effects);
    fixture.expect(&body[..500]).await;
    assert_eq!(fixture.broker.written(), 0, "half of the body is unwritten");
    fixture.expect(&body[500..]).await;
    fixture.expect("\nsmall\n").await;
    fixture.send("echo done\n").await;
    fixture.expect("done\n").await;
    assert_eq!(fixture.broker.written(), window);
    let Effect::Delivery(pulled) = delivery("pulled") else { panic!("expected a delivery") };
    let window = window + pulled.window_bytes();
    let fetched = Reply::Fetched { messages: vec![pulled], remaining: 0 };
    fixture.broker.emit(vec![Effect::Reply(RequestId(9), Ok(fetched))]);
    fixture.expect("reply 9\n").await;
    fixture.send("echo done\n").await;
    fixture.expect("done\n").await;
    assert_eq!(fixture.broker.written(), window, "pulled messages count against the window");
}

#[tokio::test(start_paused = true)]
async fn output_is_the_same_at_every_split() {
    let input = "echo a\nbig 5\n12345echo b\nask\necho c\nquit\n";
    for split in 1..input.len() {
        let mut fixture = Fixture::start();
        fixture.send(&input[..split]).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
        fixture.send(&input[split..]).await;
        let broker = fixture.broker.clone();
        fixture.expect_end("a\n5\nb\nc\nbye\n").await;
        assert_eq!(broker.batch().await, [1], "split at {split}");
    }
}

#[tokio::test(start_paused = true)]
async fn byte_at_a_time_gives_the_same_output() {
    let mut fixture = Fixture::start();
    for byte in "echo a\nbig 3\n123ask\nquit\n".chars() {
        fixture.send(&byte.to_string()).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    fixture.expect_end("a\n3\nbye\n").await;
}

#[tokio::test(start_paused = true)]
async fn pipelined_input_waits_for_the_login() {
    let mut fixture = Fixture::new(4096, 1 << 20, FakeSession::logged_out());
    fixture.broker.blocked.send_replace(true);
    fixture.send("login alice\necho after\nask\n").await;
    let mut byte = [0];
    let early = timeout(Duration::from_secs(1), fixture.client.read_exact(&mut byte)).await;
    assert!(early.is_err(), "answered before the login");
    fixture.broker.blocked.send_replace(false);
    fixture.expect("after\n").await;
    assert_eq!(fixture.broker.batch().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn second_login_replaces_the_connection() {
    let mut fixture = Fixture::start();
    fixture.send("ask\nlogin bob\necho after\n").await;
    fixture.expect("welcome bob\nafter\n").await;
    assert_eq!(
        fixture.broker.log(),
        ["connect alice / lines 127.0.0.1:1234", "disconnect 1", "connect bob / lines 127.0.0.1:1234"]
    );
    assert_eq!(fixture.broker.batch().await, [1], "pending requests are submitted before the login");
    fixture.broker.emit(vec![delivery("to bob")]);
    fixture.expect("to bob\n").await;
}

#[tokio::test(start_paused = true)]
async fn failed_login_keeps_the_previous_connection() {
    let mut fixture = Fixture::start();
    fixture.send("login mallory\necho after\nask\n").await;
    fixture.expect("login refused\nafter\n").await;
    assert_eq!(fixture.broker.batch().await, [1]);
    assert_eq!(fixture.broker.open_connections(), 1);
    assert_eq!(fixture.metrics.refused_total.load(std::sync::atomic::Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn request_before_login_closes() {
    let mut fixture = Fixture::new(4096, 1 << 20, FakeSession::logged_out());
    fixture.send("echo a\nask\n").await;
    fixture.expect_end("a\n").await;
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_with_automatic_acks_gets_the_waiting_deliveries_if_it_resumes() {
    let mut fixture = Fixture::new(100, 1 << 20, FakeSession::default());
    fixture.send("mailbox\nflood 1\n").await;
    fixture.broker.batch().await;
    fixture.broker.emit(vec![delivery("waiting")]);
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert_eq!(fixture.broker.open_connections(), 0);
    fixture.expect_end(&format!("{}waiting\n", "x".repeat(1024))).await;
}

#[tokio::test(start_paused = true)]
async fn slow_reader_with_automatic_acks_gets_its_output_after_a_forced_close() {
    use crate::connections::{Disconnect, DisconnectCause};

    let mut fixture = Fixture::new(64, 1 << 20, FakeSession::default());
    fixture.send("mailbox\nflood 1\n").await;
    fixture.broker.batch().await;
    assert!(fixture.handle.close(Disconnect::new(DisconnectCause::Operator, "test")));
    for _ in 0..16 {
        tokio::time::sleep(Duration::from_secs(20)).await;
        fixture.expect(&"x".repeat(64)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_reader_with_automatic_acks_gets_its_output_although_its_link_stalls() {
    for last in ["", "quit\n"] {
        let mut fixture = Fixture::with_link(64, 1 << 20, FakeSession::default(), 1_u64.try_into().ok());
        fixture.send(&format!("mailbox\nflood 1\n{last}")).await;
        fixture.broker.batch().await;
        // Each pause exceeds the write timeout, and together they stay within `LAST_OUTPUT_TIMEOUT`.
        for _ in 0..4 {
            tokio::time::sleep(Duration::from_secs(50)).await;
            fixture.expect(&"x".repeat(256)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ack_after_write_waits_for_the_output_without_an_auto_ack_consumer() {
    let mut fixture = Fixture::new(100, 1 << 20, FakeSession::default());
    fixture.send("flood 1\nack 77\nask\n").await;
    assert_eq!(fixture.broker.batch().await, [1]);
    fixture.expect(&format!("{}delivery\n", "x".repeat(1024))).await;
    assert_eq!(fixture.broker.batch().await, [77]);
}

#[tokio::test(start_paused = true)]
async fn silent_consumer_with_automatic_acks_lingers_until_it_has_had_time_to_read_or_the_server_stops() {
    for (stops, seconds) in [(false, 31..=31), (true, 10..=10)] {
        let mut fixture = Fixture::new(1 << 20, 1 << 20, FakeSession::default());
        fixture.send("ack 77\nflood 64\nquit\n").await;
        fixture.client.read_to_end(&mut Vec::new()).await.unwrap();
        let started = Instant::now();
        assert!(tokio::time::timeout(Duration::from_secs(10), &mut fixture.task).await.is_err());
        fixture.stop.send_replace(stops);
        fixture.task.await.unwrap();
        assert!(seconds.contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_that_makes_progress_is_not_closed() {
    let mut fixture = Fixture::new(1000, 1 << 20, FakeSession::default());
    fixture.send("flood 100\nquit\n").await;
    let started = Instant::now();
    let mut received = Vec::new();
    let mut buffer = [0; 4000];
    loop {
        tokio::time::sleep(Duration::from_secs(20)).await;
        let bytes = fixture.client.read(&mut buffer).await.unwrap();
        if bytes == 0 {
            break;
        }
        received.extend_from_slice(&buffer[..bytes]);
    }
    assert_eq!(received.len(), 100 * 1024 + 4);
    assert!(started.elapsed() > Duration::from_secs(30));
}

#[test]
fn fake_session_needs_whole_packets() {
    let mut out = crate::Outbound::default();
    let progress = FakeSession::default().read(b"echo a\nbig 5\n12", &mut out).unwrap();
    assert_eq!(progress, Progress { consumed: 7, need: 11 });
    out.request(RequestId(1), Request::Query(Query::Stats));
    assert_eq!(out.requests.len(), 1);
}
