//! Tests connection shutdown and timeouts.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Wake, Waker};

use framegate_broker::{Effect, Reply, RequestId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::fake_broker::{FakeBroker, delivery};
use super::{FakeSession, Fixture};

#[tokio::test(start_paused = true)]
async fn stop_drains_the_session() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.stop.send_replace(true);
    fixture.expect_end("draining\n").await;
}

#[tokio::test(start_paused = true)]
async fn half_closed_peer_receives_its_replies() {
    let mut fixture = Fixture::start();
    fixture.send("echo a\nask\nask\n").await;
    fixture.client.shutdown().await.unwrap();
    assert_eq!(fixture.broker.batch().await, [1, 2]);
    fixture.broker.emit(vec![Effect::Reply(RequestId(1), Ok(Reply::Done))]);
    fixture.broker.emit(vec![Effect::Reply(RequestId(2), Ok(Reply::Done))]);
    let started = Instant::now();
    fixture.expect_end("a\nreply 1\nreply 2\n").await;
    assert!(started.elapsed() < Duration::from_secs(1), "must close after the last reply");
}

#[tokio::test(start_paused = true)]
async fn half_closed_peer_without_requests_closes_immediately() {
    let mut fixture = Fixture::start();
    fixture.send("echo a\n").await;
    fixture.client.shutdown().await.unwrap();
    let started = Instant::now();
    fixture.expect_end("a\n").await;
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn peer_may_close_first_until_a_timeout() {
    for (peer_closes, seconds) in [(true, 0), (false, 3)] {
        let mut fixture = Fixture::start();
        fixture.send("peer-first\nquit\n").await;
        fixture.expect("bye\n").await;
        let started = Instant::now();
        if peer_closes {
            fixture.client.shutdown().await.unwrap();
        }
        assert_eq!(fixture.client.read_to_end(&mut Vec::new()).await.unwrap(), 0);
        assert_eq!(started.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn half_closed_peer_times_out() {
    let mut fixture = Fixture::start();
    fixture.send("ask\n").await;
    fixture.client.shutdown().await.unwrap();
    let started = Instant::now();
    fixture.expect_end("").await;
    assert_eq!(started.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn unread_requests_are_submitted_when_a_write_fails() {
    let mut fixture = Fixture::new(1 << 20, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    // The first replies fail to be written while the request is beyond the read buffer.
    fixture.send(&format!("{}ask\n", "echo refused\n".repeat(10_000))).await;
    drop(fixture.client);
    fixture.task.await.unwrap();
    assert!(fixture.broker.has_batch());
    assert_eq!(fixture.broker.batch().await, [1]);
    assert_eq!(fixture.broker.open_connections(), 0);
}

#[tokio::test(start_paused = true)]
async fn final_requests_are_submitted_before_closing() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.broker.blocked.send_replace(true);
    fixture.send("ask\nquit\n").await;
    fixture.expect("bye\n").await;
    assert!(!fixture.broker.has_batch());
    fixture.broker.blocked.send_replace(false);
    let broker = fixture.broker.clone();
    fixture.expect_end("").await;
    assert_eq!(broker.batch().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn broker_is_disconnected_before_the_last_message_is_written() {
    /// Records the broker's connections at the moment when the pipe becomes readable.
    struct Observer(FakeBroker, watch::Sender<Option<usize>>);
    impl Wake for Observer {
        fn wake(self: Arc<Self>) {
            self.1.send_replace(Some(self.0.open_connections()));
        }
    }
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    let (sender, mut observed) = watch::channel(None);
    let waker = Waker::from(Arc::new(Observer(fixture.broker.clone(), sender)));
    assert!(pin!(fixture.client.read_u8()).poll(&mut Context::from_waker(&waker)).is_pending());
    fixture.send("ask\nquit\n").await;
    assert_eq!(*observed.wait_for(Option::is_some).await.unwrap(), Some(0));
    assert!(fixture.broker.has_batch());
    fixture.expect_end("bye\n").await;
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_session_returns_its_leases() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.send("panic\n").await;
    let metrics = fixture.metrics.clone();
    fixture.expect_end("").await;
    assert_eq!(metrics.panics_total.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn session_error_closes_after_flushing_output() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\nnonsense\necho never\n").await;
    fixture.expect_end("up\nwhat?\n").await;
}

#[tokio::test(start_paused = true)]
async fn stopped_broker_drains_the_session() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.broker.stop();
    fixture.expect_end("draining\n").await;
}

#[tokio::test(start_paused = true)]
async fn broker_that_stops_behind_blocked_output_drains_the_session() {
    let mut fixture = Fixture::new(256, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    let body = "x".repeat(1000);
    fixture.broker.emit(vec![delivery(&body)]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.broker.stop();
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.expect_end(&format!("{body}\ndraining\n")).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_is_closed() {
    let mut fixture = Fixture::new(256, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    let started = Instant::now();
    fixture.broker.emit(vec![delivery(&"x".repeat(1000))]);
    (&mut fixture.task).await.unwrap();
    assert_eq!(started.elapsed().as_secs(), 30);
    assert_eq!(fixture.broker.open_connections(), 0);
    assert_eq!(fixture.metrics.slow_closed_total.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn blocked_output_pauses_effects() {
    let mut fixture = Fixture::new(256, 1 << 20, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.broker.emit(vec![delivery(&"x".repeat(1000))]);
    fixture.expect("x").await;
    fixture.broker.emit(vec![delivery("second")]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(fixture.broker.written(), 0);
    let mut rest = vec![0; 999 + 1 + 7];
    fixture.client.read_exact(&mut rest).await.unwrap();
    assert!(rest.ends_with(b"\nsecond\n"));
}

#[tokio::test(start_paused = true)]
async fn ticks_follow_the_requested_interval() {
    let session = FakeSession::ticking(Duration::from_secs(7));
    let mut fixture = Fixture::new(4096, 1 << 20, session);
    fixture.expect("tick 0\n").await;
    // A login triggers another tick, because it may change the session's deadlines.
    fixture.expect("tick 0\n").await;
    fixture.expect("tick 7000\ntick 14000\n").await;
}

#[tokio::test(start_paused = true)]
async fn silent_connection_stays_open() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    tokio::time::sleep(Duration::from_secs(3600)).await;
    fixture.send("echo still\n").await;
    fixture.expect("still\n").await;
}

#[tokio::test(start_paused = true)]
async fn aborted_task_returns_its_leases() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.task.abort();
    assert!((&mut fixture.task).await.unwrap_err().is_cancelled());
    assert_eq!(fixture.broker.open_connections(), 0);
}

#[tokio::test(start_paused = true)]
async fn unread_input_is_discarded_before_closing() {
    let mut fixture = Fixture::new(64, 1 << 20, FakeSession::default());
    fixture.send("quit\n").await;
    fixture.client.write_all(&[b'z'; 10_000]).await.unwrap();
    fixture.client.shutdown().await.unwrap();
    fixture.expect_end("bye\n").await;
}

#[test]
fn idle_connection_is_small() {
    use crate::driver::{connection::Connection, port::BrokerPort, stream::StreamTransport};
    let bytes = size_of::<Connection<BrokerPort, StreamTransport<tokio::net::TcpStream>>>();
    assert!(bytes <= 1536, "{bytes}");
}
