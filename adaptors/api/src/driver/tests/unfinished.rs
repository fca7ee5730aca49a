//! Tests the budget, the timeout and the parsing cost of incomplete messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Duration, Instant, timeout};

use super::{FakeSession, Fixture, context};
use crate::driver::connection::Connection;
use crate::driver::drive;
use crate::driver::stream::StreamTransport;
use crate::session::{Outbound, Progress, Session, SessionError, UnfinishedBudget, Welcome};

#[tokio::test(start_paused = true)]
async fn unfinished_message_is_charged_beyond_4_kib() {
    let mut fixture = Fixture::start();
    fixture.send("big 200000\n").await;
    fixture.client.write_all(&vec![b'b'; 100_000]).await.unwrap();
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(fixture.budget.used(), 100_000 + "big 200000\n".len() - 4096);
    fixture.client.write_all(&vec![b'b'; 100_000]).await.unwrap();
    fixture.expect("200000\n").await;
    assert_eq!(fixture.budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn exhausted_budget_stops_unfinished_messages_only() {
    let mut fixture = Fixture::new(1024, 100_000, FakeSession::default());
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    let mut other = fixture.budget.reservation();
    other.set(150_000);
    // One message may exceed the budget, and this makes it the other one.
    std::future::poll_fn(|cx| other.poll_room(&mut None, cx)).await;
    fixture.send("echo whole\n").await;
    fixture.expect("whole\n").await;
    fixture.send("big 50000\n").await;
    let body = vec![b'b'; 50_000];
    let mut offset = 0;
    let sent = timeout(Duration::from_secs(5), async {
        while offset < body.len() {
            offset += fixture.client.write(&body[offset..]).await.unwrap();
        }
    });
    assert!(sent.await.is_err(), "the socket was read");
    other.set(0);
    fixture.client.write_all(&body[offset..]).await.unwrap();
    fixture.expect("50000\n").await;
}

#[tokio::test(start_paused = true)]
async fn message_finishes_although_the_first_reads_of_others_exceed_the_budget() {
    let mut fixture = Fixture::new(1024, 1 << 20, FakeSession::default());
    let mut others: Vec<_> = (0..3000).map(|_| fixture.budget.reservation()).collect();
    others.iter_mut().for_each(|other| other.set(60_000));
    fixture.send("big 200000\n").await;
    fixture.client.write_all(&vec![b'b'; 200_000]).await.unwrap();
    fixture.expect("200000\n").await;
}

#[tokio::test(start_paused = true)]
async fn connection_that_uses_up_the_overdraft_closes_before_those_that_wait_for_it() {
    let mut fixture = Fixture::start();
    let mut other = fixture.budget.reservation();
    other.set(129 << 20);
    fixture.send("big 2000000\n").await;
    let started = Instant::now();
    let body = vec![b'b'; 2_000_000];
    assert!(timeout(Duration::from_secs(1), fixture.client.write_all(&body)).await.is_err());
    assert_eq!(fixture.client.read(&mut [0]).await.unwrap(), 0);
    assert_eq!((started.elapsed().as_secs(), fixture.budget.used()), (5, other.bytes()));
}

#[tokio::test(start_paused = true)]
async fn stalled_message_closes_the_connection() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\nbig 100\nabc").await;
    fixture.expect("up\n").await;
    tokio::time::sleep(Duration::from_secs(50)).await;
    fixture.send("d").await;
    tokio::time::sleep(Duration::from_secs(50)).await;
    let started = Instant::now();
    let metrics = Arc::clone(&fixture.metrics);
    fixture.expect_end("an incomplete message of 12 bytes stalled for 60 s").await;
    assert_eq!(started.elapsed().as_secs(), 10);
    assert_eq!(metrics.stalled_closed_total.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn broker_backpressure_suspends_the_timeout() {
    let mut fixture = Fixture::start();
    fixture.send("echo up\n").await;
    fixture.expect("up\n").await;
    fixture.broker.blocked.send_replace(true);
    fixture.send("ask\nbig 3\n1").await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    fixture.broker.blocked.send_replace(false);
    tokio::time::sleep(Duration::from_secs(50)).await;
    fixture.send("23").await;
    fixture.expect("3\n").await;
}

#[tokio::test(start_paused = true)]
async fn session_may_leave_input_while_awaiting_a_reply() {
    let mut fixture = Fixture::new(1000, 1 << 20, FakeSession::default());
    fixture.send("ask\nwait\necho later\n").await;
    assert_eq!(fixture.broker.batch().await, [1]);
    let filler = "echo 1\n".repeat(20_000);
    let sent = timeout(Duration::from_secs(300), fixture.client.write_all(filler.as_bytes())).await;
    assert!(sent.is_err(), "socket reads should be bounded");
    let reply = framegate_broker::Reply::Done;
    fixture.broker.emit(vec![framegate_broker::Effect::Reply(framegate_broker::RequestId(1), Ok(reply))]);
    fixture.expect("reply 1\nlater\n1\n").await;
}

/// Expects one 1 MiB message and counts the calls to `read`.
struct Counting {
    reads: Arc<AtomicUsize>,
}

impl Session for Counting {
    fn open(&mut self, _: &mut Outbound) {}

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        if input.len() < 1 << 20 {
            return Ok(Progress { consumed: 0, need: 1 << 20 });
        }
        out.close(1000, "done");
        Ok(Progress { consumed: 1 << 20, need: 0 })
    }

    fn logged_in(
        &mut self,
        _: Result<Welcome, crate::LoginError>,
        _: &mut Outbound,
    ) -> Result<(), SessionError> {
        Ok(())
    }

    fn effect(&mut self, _: framegate_broker::Effect, _: &mut Outbound) -> Result<(), SessionError> {
        Ok(())
    }

    fn tick(&mut self, _: Duration, _: &mut Outbound) -> Result<Duration, SessionError> {
        Ok(Duration::MAX)
    }

    fn drain(&mut self, _: &mut Outbound) {}
}

#[tokio::test(start_paused = true)]
async fn large_message_is_parsed_twice_however_it_arrives() {
    let (mut client, server) = tokio::io::duplex(1000);
    let budget = UnfinishedBudget::default();
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    let reads = Arc::<AtomicUsize>::default();
    let session = Box::new(Counting { reads: Arc::clone(&reads) });
    let broker = super::FakeBroker::default();
    let metrics = Arc::default();
    let transport = StreamTransport::new(server);
    let context = context(&budget);
    let registration = super::register(&context);
    let connection = Connection::new(session, transport, broker, &context, stopped, metrics, registration);
    let task = tokio::spawn(async move { drive(Box::new(connection), &Default::default()).await });
    client.write_all(&vec![7; 1 << 20]).await.unwrap();
    drop(client);
    task.await.unwrap();
    assert_eq!(reads.load(Ordering::Relaxed), 2);
}
