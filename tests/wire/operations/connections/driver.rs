//! The registry and the driver in this process, where races and time are under the test's control.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use framegate_adaptor_api::broker::{LoginValidator, Name, Principal, Revocation};
use framegate_adaptor_api::connections::{Connections, Disconnect, DisconnectCause, Transport};
use framegate_adaptor_api::util::now_ms;

use super::lines::{Server, administrator};

const HOUR_MS: u64 = 3_600_000;

fn by_operator(reason: &str) -> Disconnect {
    Disconnect::new(DisconnectCause::Operator, reason)
}

#[derive(Debug, Default)]
struct Revocable(AtomicBool);

impl LoginValidator for Revocable {
    fn revocation(&self, _: &Principal, _: &str) -> Option<Revocation> {
        self.0.load(Ordering::SeqCst).then_some(Revocation::Deleted)
    }
}

#[tokio::test]
async fn entry_follows_the_connection_from_before_login_to_its_end() {
    let server = Server::start(administrator);
    let mut client = server.connect();
    assert_eq!(client.call("ECHO hi\nECHO \nLOGIN ann").await, "hiOK");
    assert_eq!(client.call("NAME worker-1\nSUB orders.*").await, "OK");
    let _anonymous = server.connect();

    let listed = server.connections.list(|_| true).await;
    let [ann, anonymous] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!(ann.principal.as_ref().unwrap().name(), "ann");
    assert_eq!((ann.transport, ann.endpoint.listener), (Transport::Tcp, "lines"));
    assert_eq!((ann.bytes_in, ann.bytes_out), (51, 8));
    assert_eq!(ann.details.name.as_deref(), Some("worker-1"));
    assert_eq!(ann.details.subscriptions, ["orders.*"]);
    assert!(ann.broker_connection.is_some() && !ann.details.truncated);
    assert!(anonymous.principal.is_none() && anonymous.broker_connection.is_none());

    client.hang_up().await;
    assert!(server.connections.get(ann.id).await.is_none());
    assert!(!server.connections.close(ann.id, by_operator("late")));
    assert_eq!(server.connections.len(), 1);
}

#[tokio::test]
async fn details_are_cut_to_their_limits() {
    let server = Server::start(administrator);
    let mut client = server.connect();
    assert_eq!(client.call(&format!("NAME {}\nLOGIN ann", "€".repeat(5000))).await, "OK");
    let details = server.connections.list(|_| true).await.remove(0).details;
    assert_eq!(details.name, Some("€".repeat(85)));
    assert_eq!(details.properties.keys().collect::<Vec<_>>(), ["product"]);
    assert!(details.truncated);
}

#[tokio::test]
async fn peer_that_does_not_read_is_listed_and_closed() {
    let server = Server::start(administrator);
    let mut stuck = server.log_in("ann").await;
    let mut publisher = server.log_in("bob").await;
    assert_eq!(stuck.call("CONSUME jobs").await, "OK");
    assert_eq!(publisher.call(&format!("SEND jobs {}", "x".repeat(100_000))).await, "OK");
    stuck.wait_for_output().await;
    assert_eq!(server.queue("jobs").await.unwrap().unacked, 1);

    let id = server.connections.list(|_| true).await[0].id;
    assert!(server.connections.close(id, by_operator("stuck")));
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    (&mut stuck.driver).await.unwrap();
    assert!(started.elapsed().as_secs() < 3, "it must not take the write timeout");
    tokio::time::resume();
    let queue = server.queue("jobs").await.unwrap();
    assert_eq!((queue.ready, queue.unacked, queue.consumers), (1, 0, 0));
}

#[tokio::test]
async fn reason_reaches_the_client_as_one_bounded_line() {
    let server = Server::start(administrator);
    let mut client = server.log_in("ann").await;
    let disconnect = by_operator(&format!("a\nb{}", "c".repeat(1000)));
    assert_eq!(server.connections.close_where(|_| true, &disconnect), 1);
    assert_eq!(client.line().await, format!("BYE a b{}", "c".repeat(197)));
    assert_eq!(client.line().await, "");
}

#[tokio::test]
async fn revocation_between_authentication_and_registration_refuses_the_login() {
    let validator = Arc::<Revocable>::default();
    let registry = Arc::<OnceLock<Arc<Connections>>>::default();
    let connections = Arc::clone(&registry);
    let server = Server::start(move |name| {
        let principal = administrator(name).with_validator(validator.clone());
        validator.0.store(true, Ordering::SeqCst);
        assert_eq!(connections.get().unwrap().revalidate(), 0, "the login is not registered yet");
        principal
    });
    registry.get_or_init(|| Arc::clone(&server.connections));
    assert_eq!(server.connect().call("LOGIN ann").await, "ERR login refused");
    assert!(server.connections.summaries().iter().all(|status| status.principal.is_none()));
}

#[tokio::test]
async fn revoked_user_is_closed_without_its_last_will() {
    let validator = Arc::<Revocable>::default();
    let of_ann = Arc::clone(&validator);
    let server = Server::start(move |name| match name {
        "ann" => administrator(name).with_validator(of_ann.clone()),
        _ => administrator(name),
    });
    let mut ann = server.log_in("ann").await;
    let mut bob = server.log_in("bob").await;
    assert_eq!(ann.call("WILL wills\nSUB t").await, "OK");
    validator.0.store(true, Ordering::SeqCst);
    assert_eq!(server.connections.revalidate(), 1);
    assert_eq!(ann.line().await, format!("BYE {}", Revocation::Deleted));
    ann.hang_up().await;
    assert_eq!(bob.call("SUB t").await, "OK");
    assert!(server.queue("wills").await.is_none());
}

#[tokio::test]
async fn connection_closes_when_its_latest_credentials_expire() {
    let server = Server::start(|token| match token.parse::<u64>() {
        Ok(hours) => administrator("ann").with_expiry_ms(now_ms() + hours * HOUR_MS),
        Err(_) if token == "reader" => {
            Principal::reader(Name::from_static("ann"), Name::from_static("/"), "")
        }
        Err(_) => administrator(token),
    });
    let mut client = server.log_in("1").await;
    assert_eq!(client.call("CONSUME jobs").await, "OK");
    assert_eq!(client.call("RENEW 5").await, "OK");
    assert_eq!(client.call("RENEW bob").await, "ERR login refused");
    assert_eq!(client.call("RENEW reader").await, "ERR login refused");
    assert_eq!(server.queue("jobs").await.unwrap().consumers, 1, "a renewal keeps the consumers");

    tokio::time::pause();
    let started = tokio::time::Instant::now();
    assert_eq!(client.line().await, format!("BYE {}", Revocation::Expired));
    assert!((4..=5).contains(&(started.elapsed().as_secs() / 3600)), "{:?}", started.elapsed());
}

#[tokio::test]
async fn stored_session_keeps_the_rights_of_its_widest_renewal() {
    let server = Server::start(|token| match token {
        "narrow" => Principal::reader(Name::from_static("ann"), Name::from_static("/"), r"^(?:a\..*|#)$"),
        _ => administrator(token),
    });
    let mut client = server.log_in("ann").await;
    assert_eq!(client.call("NARROW narrow").await, "OK");
    assert_eq!([client.call("RESUME #").await, client.line().await, client.line().await], ["OK"; 3]);
    assert_eq!(client.call("RENEW ann").await, "OK");
    assert_eq!(client.call("NARROW narrow").await, "ERR login refused");
    client.hang_up().await;

    // A later login with fewer rights resumes the session without the messages that it may not read.
    let mut publisher = server.log_in("bob").await;
    for (token, publishes, delivery) in [
        ("ann", &["PUB b.new kept"][..], "MSG 1 kept"),
        ("narrow", &["PUB b.new secret", "PUB a.new readable"][..], "MSG 1 readable"),
    ] {
        for publish in publishes {
            assert_eq!(publisher.call(publish).await, "OK");
        }
        let mut client = server.log_in(token).await;
        let mut lines =
            [client.call("RESUME #").await, client.line().await, client.line().await, client.line().await];
        lines.sort();
        assert_eq!(lines, [delivery, "OK", "OK", "OK"]);
        client.hang_up().await;
    }
}

#[tokio::test]
async fn connection_limit_counts_each_connection_of_a_user_once() {
    let server = Server::start(|name| administrator(name).with_connections_max(2));
    let mut first = server.log_in("ann").await;
    let _second = server.log_in("ann").await;
    assert_eq!(first.call("LOGIN ann").await, "OK");
    let mut third = server.connect();
    assert_eq!(third.call("LOGIN ann").await, "ERR limit reached: at most 2 connections per user");
    assert_eq!(third.call("LOGIN bob").await, "OK");
    first.hang_up().await;
    assert_eq!(third.call("LOGIN ann").await, "OK");
    let _bobs = (server.log_in("bob").await, server.log_in("bob").await);
}
