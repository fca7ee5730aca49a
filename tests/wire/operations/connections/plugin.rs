//! The helpers for plugins, and the compliance suite's ability to find bugs in a session.

use framegate_adaptor_api::broker::{Define, Limits, Name, Principal, QueueProperties, QueueSpec, Request};
use framegate_adaptor_api::compliance::{Report, Scenario, check_scenarios};
use framegate_adaptor_api::connections::{Disconnect, DisconnectCause};
use framegate_adaptor_api::internal::server_counters;
use framegate_adaptor_api::session::{SUBSCRIPTIONS_MAX, SessionContext};
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, Session};

use super::lines::{self, Bug, Client, Server, administrator, message};

fn check(open: fn(&SessionContext) -> Box<dyn Session>) -> Report {
    let mounts = Box::leak(Box::new([Mount::stream("lines", DefaultListener::Off(1), open)]));
    check_scenarios(&[&Protocol::new("lines", mounts)], &[scenario("lines")])
}

pub(super) fn scenario(listener: &'static str) -> Scenario {
    Scenario::new(listener)
        .handshake("LOGIN ann\n", "OK")
        .publishes(format!("PUB {} {}\n", Scenario::TOPIC, Scenario::BODY), "OK", "ERR")
        .consumes(format!("CONSUME {}\n", Scenario::QUEUE), "OK", |_| Some(b"ACK 1\n".to_vec()))
        .subscribes(format!("SUB {}\n", Scenario::TOPIC), "OK", "LOST")
}

#[test]
fn compliance_suite_passes_a_correct_session() {
    let report = check(|context| lines::open(context, Bug::None));
    report.assert();
    assert_eq!(report.checks, 7);
}

#[test]
fn compliance_suite_fails_a_session_that_panics_on_a_delivery() {
    let report = check(|context| lines::open(context, Bug::PanicsOnDelivery));
    assert_eq!(
        report.violations,
        ["lines: delivery: the session panicked", "lines: ack: the session panicked"]
    );
}

#[test]
fn compliance_suite_fails_a_session_that_drops_an_ack() {
    let report = check(|context| lines::open(context, Bug::DropsAcks));
    assert_eq!(report.violations, ["lines: ack: the acknowledged message is still in the broker"]);
}

#[test]
fn compliance_suite_fails_a_session_that_rejects_on_an_ack() {
    let report = check(|context| lines::open(context, Bug::RejectsOnAck));
    assert_eq!(report.violations, ["lines: ack: the acknowledgement rejected the message"]);
}

#[test]
fn compliance_suite_fails_a_session_that_acks_for_its_client() {
    let report = check(|context| lines::open(context, Bug::AcksOnDelivery));
    assert_eq!(
        report.violations,
        ["lines: delivery: a message that the client did not acknowledge was removed"]
    );
}

#[test]
fn compliance_suite_fails_a_session_that_ignores_a_loss_notice() {
    let report = check(|context| lines::open(context, Bug::IgnoresLoss));
    let violation =
        "lines: loss notice: the session continued after FeedItem::Lost without telling the client";
    assert_eq!(report.violations, [violation]);
}

#[test]
fn compliance_suite_fails_a_session_that_confirms_a_refused_publish() {
    let report = check(|context| lines::open(context, Bug::ConfirmsRefusals));
    let [violation] = &report.violations[..] else { panic!("{report}") };
    assert!(violation.starts_with("lines: refused publish: a publish that the broker refused"), "{report}");
}

#[tokio::test]
async fn consumer_declares_a_missing_queue_and_accepts_an_existing_one() {
    let server = Server::start(|name| match name {
        "reader" => Principal::reader(Name::from_static("reader"), Name::from_static("/"), ""),
        _ => administrator(name),
    });
    let properties = QueueProperties { message_ttl_ms: Some(99_999), ..QueueProperties::default() };
    let spec = QueueSpec { name: Name::from_static("ttl"), properties, ..QueueSpec::default() };
    server.call(Request::Define(Define::Queue(spec))).await.unwrap();

    let mut ann = server.log_in("ann").await;
    let mut reader = server.log_in("reader").await;
    assert_eq!(ann.call("CONSUME new").await, "OK");
    assert!(server.queue("new").await.unwrap().durable);
    assert_eq!(ann.call("CONSUME ttl").await, "OK");
    assert_eq!(reader.call("CONSUME ttl").await, "OK");
    assert_eq!(server.queue("ttl").await.unwrap().consumers, 2);
    let refusal = reader.call("CONSUME missing").await;
    assert!(refusal.ends_with("no configure permission"), "{refusal}");
}

#[tokio::test]
async fn cumulative_ack_covers_only_its_consumer() {
    let server = Server::start(administrator);
    let mut consumer = server.log_in("ann").await;
    let mut publisher = server.log_in("bob").await;
    assert_eq!([consumer.call("CONSUME a").await, consumer.call("CONSUME b").await], ["OK", "OK"]);
    for (tag, queue) in (1..).zip(["a", "b", "a", "a"]) {
        assert_eq!(publisher.call(&format!("SEND {queue} x")).await, "OK");
        assert_eq!(consumer.line().await, format!("MSG {tag} x"));
    }
    assert_eq!(consumer.call("ACK 3").await, "OK");
    assert_eq!([server.queue("a").await.unwrap().unacked, server.queue("b").await.unwrap().unacked], [1, 1]);
    assert_eq!(consumer.call("ACK 2").await, "OK");
    assert_eq!(consumer.call("ACK 1").await, "", "a settled tag is an error");
}

#[tokio::test]
async fn subscriptions_end_at_the_public_limit() {
    let server = Server::start(administrator);
    let mut client = server.log_in("ann").await;
    for _ in 0..SUBSCRIPTIONS_MAX {
        assert_eq!(client.call("SUB a.*").await, "OK");
    }
    assert!(client.call("SUB a.*").await.ends_with("subscriptions per connection"));
}

#[tokio::test]
async fn another_task_wakes_a_session() {
    let server = Server::start(administrator);
    let mut client = server.log_in("ann").await;
    let handle = server.shared.handles.lock().unwrap().remove(0);
    for notice in ["one", "two"] {
        server.shared.notices.lock().unwrap().push(notice.to_owned());
        handle.wake();
        assert_eq!(client.line().await, notice);
    }
    assert!(handle.is_open());
    client.hang_up().await;
    assert!(!handle.is_open());
}

#[tokio::test]
async fn session_hears_of_every_end_once_and_can_leave_a_will() {
    let server = Server::start(administrator);
    // A hangup, a protocol error, and a write to a socket that has closed.
    for last_words in ["NAME x", "NONSENSE x", "ECHO x"] {
        let mut client = server.log_in("ann").await;
        client.send(&format!("WILL wills\n{last_words}")).await;
        client.hang_up().await;
    }
    assert_eq!(server.queue("wills").await.unwrap().ready, 3);

    let aborted = server.log_in("ann").await;
    aborted.driver.abort();
    assert!(aborted.driver.await.is_err());
    let ends = server.shared.ends.lock().unwrap();
    let ends: Vec<_> = ends.iter().map(|end| (end.reason.as_str(), end.is_error)).collect();
    let expected = [
        ("closed by the peer", false),
        ("invalid command", true),
        ("broken pipe", true),
        ("aborted by the server", true),
    ];
    assert_eq!(ends, expected);
    assert!(server.connections.is_empty());
}

/// The number of messages that wait for a consumer that does not read.
const BACKLOG: usize = 8;

/// Publishes messages that exceed the pipe, each in a pass of its own.
async fn publish_backlog(publisher: &mut Client, command: &str) {
    for _ in 0..BACKLOG {
        assert_eq!(publisher.call(&format!("{command} {}", "x".repeat(5000))).await, "OK");
    }
}

/// Counts the messages before the end of the connection, or before one with the body `last`.
async fn count_messages(client: &mut Client) -> usize {
    let mut count = 0;
    loop {
        let line = client.line().await;
        if line.is_empty() || line.ends_with(" last") {
            return count;
        }
        count += usize::from(line.starts_with("MSG "));
    }
}

async fn resume(server: &Server) -> Client {
    let mut client = server.log_in("ann").await;
    assert_eq!([client.call("RESUME news").await, client.line().await, client.line().await], ["OK"; 3]);
    client
}

#[tokio::test]
async fn stored_session_receives_only_the_topics_that_its_user_may_read() {
    let server = Server::start(|user| match user {
        // A retained message has the pattern as its second key, which must grant nothing.
        "bob" => Principal::reader(Name::from_static("bob"), Name::from_static("/"), r"^(?:bob\..*|#)$"),
        _ => administrator(user),
    });
    let mut publisher = server.log_in("ann").await;
    let mut reader = server.log_in("bob").await;
    for command in ["RETAIN ann.old secret", "RETAIN bob.old retained"] {
        assert_eq!(publisher.call(command).await, "OK");
    }
    assert_eq!([reader.call("WATCH #").await, reader.line().await, reader.line().await], ["OK"; 3]);
    assert_eq!(reader.line().await, "MSG 1 retained");
    assert_eq!(reader.call("ACK 1").await, "OK");

    for command in ["PUB ann.new secret", "PUB ann.new secret", "PUB bob.new live"] {
        assert_eq!(publisher.call(command).await, "OK");
    }
    assert_eq!(reader.line().await, "MSG 2 live");
}

#[tokio::test]
async fn stored_session_with_automatic_acks_loses_no_message_when_the_server_closes_it() {
    let mut counts = Vec::new();
    for end in ["stop", "operator", "takeover"] {
        let mut server = Server::start(administrator);
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let running = std::mem::replace(&mut server.deps.stop, stopped);
        let mut consumer = resume(&server).await;
        server.deps.stop = running;
        let mut publisher = server.log_in("bob").await;
        publish_backlog(&mut publisher, "PUB news").await;

        let handle = server.shared.handles.lock().unwrap().remove(0);
        let mut successor = None;
        match end {
            "stop" => stop.send(true).unwrap(),
            "operator" => assert!(handle.close(Disconnect::new(DisconnectCause::Operator, "test"))),
            _ => successor = Some(resume(&server).await),
        }
        let received = count_messages(&mut consumer).await;
        let mut successor = match successor {
            Some(successor) => successor,
            None => resume(&server).await,
        };
        assert_eq!(publisher.call("PUB news last").await, "OK");
        counts.push(received + count_messages(&mut successor).await);
    }
    assert_eq!(counts, [BACKLOG; 3]);
}

#[tokio::test]
async fn session_that_ends_without_a_flush_loses_no_message_with_automatic_acks() {
    for last_words in ["NONSENSE x", "QUIT x"] {
        let server = Server::start(administrator);
        let mut consumer = server.log_in("ann").await;
        let mut publisher = server.log_in("bob").await;
        let spec = QueueSpec { name: Name::from_static("q"), ..QueueSpec::default() };
        server.call(Request::Define(Define::Queue(spec))).await.unwrap();
        assert_eq!(consumer.call("TAKE q").await, "OK");
        publish_backlog(&mut publisher, "SEND q").await;

        consumer.send(&format!("{last_words}\nSEND ignored x")).await;

        let received = count_messages(&mut consumer).await as u64;
        assert_eq!(received + server.queue("q").await.unwrap().ready, BACKLOG as u64, "{last_words}");
        assert!(server.queue("ignored").await.is_none(), "{last_words}");
    }
}

#[tokio::test]
async fn error_at_a_delivery_does_not_lose_the_rest_of_its_batch() {
    let server = Server::start(administrator);
    for body in ["first", "unacceptable", "third", "unacceptable", "fifth"] {
        let publish = message(body).into_queue_publish(Name::from_static("q"));
        server.call(Request::Publish(publish)).await.unwrap();
    }
    let mut consumer = server.log_in("ann").await;
    assert_eq!(consumer.call("TAKE q").await, "OK");
    let received = count_messages(&mut consumer).await as u64;
    assert_eq!(received + server.queue("q").await.unwrap().ready, 3);
}

fn counter(server: &Server, name: &str) -> u64 {
    let counters = server_counters(server.deps.context.state());
    counters.iter().find(|sample| (sample.0, sample.1) == ("plugin", name)).map_or(0, |sample| sample.2)
}

/// Returns a consumer of the queue `q` that has not read its backlog, and the publisher.
async fn lagging_consumer(server: &Server) -> (Client, Client) {
    let mut consumer = server.log_in("ann").await;
    let mut publisher = server.log_in("bob").await;
    // The broker delivers nothing before its first write is durable, and only a durable declaration waits for that.
    let spec = QueueSpec { name: Name::from_static("q"), durable: true, ..QueueSpec::default() };
    server.call(Request::Define(Define::Queue(spec))).await.expect("a queue");
    assert_eq!(consumer.call("TAKE q").await, "OK");
    publish_backlog(&mut publisher, "SEND q").await;
    (consumer, publisher)
}

/// Counts the messages before the next reply.
async fn count_until_reply(client: &mut Client) -> usize {
    let mut count = 0;
    while client.line().await.starts_with("MSG ") {
        count += 1;
    }
    count
}

#[tokio::test]
async fn second_login_loses_no_message_with_automatic_acks() {
    let server = Server::start(administrator);
    let (mut consumer, mut publisher) = lagging_consumer(&server).await;
    consumer.send("LOGIN cat").await;
    assert_eq!(count_until_reply(&mut consumer).await, BACKLOG);

    // The close of the new broker connection is flushed too.
    assert_eq!(consumer.call("TAKE q").await, "OK");
    publish_backlog(&mut publisher, "SEND q").await;
    consumer.send("QUIT x").await;
    assert_eq!(count_messages(&mut consumer).await, BACKLOG);
}

#[tokio::test]
async fn close_with_an_ack_after_write_loses_no_message_with_automatic_acks() {
    for last_words in ["NONSENSE x", "QUIT x"] {
        let server = Server::start(administrator);
        let (mut consumer, _publisher) = lagging_consumer(&server).await;
        consumer.send(&format!("ACK_AFTER_WRITE x\n{last_words}")).await;
        let received = count_messages(&mut consumer).await as u64;
        assert_eq!(received + server.queue("q").await.unwrap().ready, BACKLOG as u64, "{last_words}");
    }
}

#[tokio::test]
async fn refused_second_login_stops_no_delivery() {
    let server = Server::start(administrator);
    let (mut consumer, mut publisher) = lagging_consumer(&server).await;
    consumer.send("ANONYMOUS x").await;
    let received = count_until_reply(&mut consumer).await;
    assert_eq!(publisher.call("SEND q last").await, "OK");
    assert_eq!(received + count_messages(&mut consumer).await, BACKLOG);
}

#[tokio::test]
async fn panic_writes_the_encoded_deliveries_and_counts_the_others() {
    let server = Server::start(administrator);
    let (mut consumer, _publisher) = lagging_consumer(&server).await;
    consumer.send("PANIC x").await;
    let received = count_messages(&mut consumer).await as u64;
    assert!(received > 0);
    assert_eq!(received + counter(&server, "lost_deliveries"), BACKLOG as u64);
}

#[tokio::test]
async fn panic_at_a_delivery_writes_the_earlier_ones_and_no_partial_packet() {
    let server = Server::start(administrator);
    for body in ["first", "second", "fatal", "fourth"] {
        let publish = message(body).into_queue_publish(Name::from_static("q"));
        server.call(Request::Publish(publish)).await.unwrap();
    }
    let mut consumer = server.log_in("ann").await;
    assert_eq!(consumer.call("TAKE q").await, "OK");
    let lines = [consumer.line().await, consumer.line().await, consumer.line().await];
    assert_eq!(lines, ["MSG 1 first", "MSG 2 second", ""]);
    assert_eq!(counter(&server, "lost_deliveries") + server.queue("q").await.unwrap().ready, 2);
}

#[tokio::test]
async fn panic_counts_no_leased_delivery_as_lost() {
    let server = Server::start(administrator);
    let publish = message("fatal").into_queue_publish(Name::from_static("q"));
    server.call(Request::Publish(publish)).await.unwrap();
    let mut consumer = server.log_in("ann").await;
    consumer.send("ACK_AFTER_WRITE x\nCONSUME q").await;
    assert_eq!(count_messages(&mut consumer).await, 0);
    assert_eq!((server.queue("q").await.unwrap().ready, counter(&server, "lost_deliveries")), (1, 0));
}

/// Starts a server with a memory alarm, and a client that has a will for the queue `wills`.
async fn will_during_an_alarm() -> (Server, Client) {
    let limits = Limits { index_bytes_max: 100_000, check_interval_ms: 10, ..Limits::default() };
    let server = Server::with_limits(limits, administrator);
    let spec = QueueSpec { name: Name::from_static("wills"), ..QueueSpec::default() };
    server.call(Request::Define(Define::Queue(spec))).await.expect("a queue");
    let mut client = server.log_in("ann").await;
    assert_eq!(client.call("WILL wills\nSEND q x").await, "OK");
    while !server.deps.broker.admin().alarms().memory {
        let mut publish = message("x").into_queue_publish(Name::from_static("q"));
        publish.refuse_held = true;
        let _ = server.call(Request::Publish(publish)).await;
    }
    (server, client)
}

#[tokio::test]
async fn will_passes_an_alarm() {
    let (server, client) = will_during_an_alarm().await;
    client.hang_up().await;
    assert_eq!((server.queue("wills").await.unwrap().ready, counter(&server, "dropped_wills")), (1, 0));
}

#[tokio::test]
async fn will_passes_an_alarm_without_the_blocked_publishes_before_it() {
    let (server, mut client) = will_during_an_alarm().await;
    client.send("SEND wills blocked\nECHO read").await;
    client.wait_for_output().await;
    let handle = server.shared.handles.lock().unwrap().remove(0);
    assert!(handle.close(Disconnect::new(DisconnectCause::Operator, "test")));
    assert_eq!(count_messages(&mut client).await, 0);
    client.hang_up().await;
    assert_eq!((server.queue("wills").await.unwrap().ready, counter(&server, "dropped_wills")), (1, 0));
}

#[tokio::test]
async fn dropped_will_is_counted() {
    let server = Server::start(administrator);
    let mut client = server.log_in("ann").await;
    assert_eq!(client.call("WILL wills\nSEND q x").await, "OK");
    client.driver.abort();
    assert!(client.driver.await.is_err());
    assert_eq!(counter(&server, "dropped_wills"), 1);
}

#[tokio::test]
async fn forbidden_will_is_counted() {
    let server = Server::start(|_| Principal::reader(Name::from_static("ann"), Name::from_static("/"), ""));
    let mut client = server.log_in("ann").await;
    client.send("WILL wills\nQUIT x").await;
    assert_eq!(client.line().await, "");
    client.hang_up().await;
    assert_eq!(counter(&server, "dropped_wills"), 1);
}

#[tokio::test]
async fn will_after_a_login_to_a_missing_vhost_is_counted() {
    let server = Server::start(administrator);
    let mut client = server.log_in("ann").await;
    assert!(client.call("WILL wills\nVHOST missing").await.starts_with("ERR"));
    client.hang_up().await;
    assert_eq!(counter(&server, "dropped_wills"), 1);
}
