//! A session that leaves out an optional method loses no message.

use std::time::Duration;

use framegate_adaptor_api::broker::feed::From as Start;
use framegate_adaptor_api::broker::{ConsumerId, Effect, Name, Principal, Request, Subscribe};
use framegate_adaptor_api::internal::drive_stream;
use framegate_adaptor_api::session::{
    Credentials, Login, LoginError, Outbound, Progress, Session, SessionError, Welcome,
};

use super::lines::{Client, Server, administrator, message};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Fills the queue `q`, and logs in a session that has no safe delivery size.
async fn start(bodies: &[&str]) -> (Server, Client) {
    let server = Server::start(administrator);
    for body in bodies {
        let publish = message(body).into_queue_publish(Name::from_static("q"));
        server.call(Request::Publish(publish)).await.expect("published");
    }
    let mut client = server.connect();
    assert_eq!(client.call("DEFAULT acks\nLOGIN ann").await, "OK");
    (server, client)
}

/// Waits until `q` has this many ready messages, and none that is leased.
async fn wait_for_ready(server: &Server, count: u64) {
    let wait = async {
        while server.queue("q").await.is_none_or(|queue| (queue.ready, queue.unacked) != (count, 0)) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, wait).await;
    assert!(result.is_ok(), "expected {count} messages: {:?}", server.queue("q").await);
}

#[tokio::test]
async fn automatic_acks_remove_only_the_messages_that_were_written() {
    let (server, mut client) = start(&["first", "inconvertible", "third"]).await;
    assert_eq!(client.call("TAKE q").await, "OK");
    assert_eq!([client.line().await, client.line().await], ["MSG 1 first", "MSG 2 third"]);
    wait_for_ready(&server, 1).await;
}

#[tokio::test]
async fn fetch_removes_only_a_message_that_was_written() {
    let (server, mut client) = start(&["first", "inconvertible"]).await;
    assert_eq!(client.call("FETCH q").await, "MSG 1 first");
    wait_for_ready(&server, 1).await;
    assert_eq!(client.call("FETCH q\nSEND other x").await, "OK");
    wait_for_ready(&server, 1).await;
}

#[tokio::test]
async fn error_or_panic_at_a_delivery_keeps_its_message() {
    for body in ["unacceptable", "fatal"] {
        let (server, mut client) = start(&[body, "second"]).await;
        client.send("TAKE q").await;
        while !client.line().await.is_empty() {}
        client.hang_up().await;
        wait_for_ready(&server, 2).await;
    }
}

#[tokio::test]
async fn delivery_with_explicit_acks_is_left_to_the_client() {
    let (server, mut client) = start(&["first"]).await;
    assert_eq!(client.call("TOKENS q").await, "OK");
    assert_eq!(client.line().await, "MSG 1 first");
    // An acknowledgement by the driver would precede this publish.
    assert_eq!(client.call("SEND other x").await, "OK");
    client.hang_up().await;
    wait_for_ready(&server, 1).await;
}

/// Subscribes to the topic `t`, and has only the required methods.
struct Minimal;

impl Session for Minimal {
    fn open(&mut self, out: &mut Outbound) {
        out.login = Some(Login::new(Credentials::token("ann")));
    }

    fn read(&mut self, _: &[u8], _: &mut Outbound) -> Result<Progress, SessionError> {
        Ok(Progress::default())
    }

    fn logged_in(&mut self, _: Result<Welcome, LoginError>, out: &mut Outbound) -> Result<(), SessionError> {
        out.subscribe.push((ConsumerId(1), Subscribe::new([Name::from_static("t")], Start::Earliest)));
        Ok(())
    }

    fn effect(&mut self, _: Effect, _: &mut Outbound) -> Result<(), SessionError> {
        Ok(())
    }

    fn tick(&mut self, _: Duration, _: &mut Outbound) -> Result<Duration, SessionError> {
        Ok(Duration::MAX)
    }

    fn drain(&mut self, _: &mut Outbound) {}
}

#[tokio::test]
async fn unhandled_event_or_refused_subscription_closes_the_connection() {
    let without_rights = |_: &str| Principal::reader(Name::from_static("ann"), Name::from_static("/"), "");
    for server in [Server::start(administrator), Server::start(without_rights)] {
        let publish = message("event").into_topic_publish(Name::from_static("t"));
        server.call(Request::Publish(publish)).await.expect("published");
        let (mut pipe, socket) = tokio::io::duplex(1024);
        tokio::spawn(drive_stream(socket, Box::new(Minimal), server.deps.clone()));
        let mut sink = tokio::io::sink();
        let closed = tokio::time::timeout(TIMEOUT, tokio::io::copy(&mut pipe, &mut sink)).await;
        assert!(closed.is_ok(), "the connection stayed open");
    }
}
