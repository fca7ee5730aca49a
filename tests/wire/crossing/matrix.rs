//! Publishes over every transport of every registered protocol, and consumes over every other.

use std::collections::BTreeSet;

use harness::bunqueue::Bunqueue;
use harness::matrix::{check_all_pairs, conversions, for_matrix};
use harness::peers::peers;
use harness::{Gateway, Options};

fn counting_gateway() -> Gateway {
    Gateway::start_with(for_matrix(Options::default()))
}

#[test]
fn messages_pass_between_all_protocol_pairs() {
    let gateway = counting_gateway();
    check_all_pairs(&gateway, &gateway);
}

#[test]
fn pushed_jobs_pass_through_the_registered_adaptor() {
    let gateway = counting_gateway();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    client.ok("PUSH", [("queue", "jobs".into()), ("data", "payload".into())]);
    assert_eq!(conversions(&gateway.metrics(), "bunqueue", "inbound"), 1);
}

/// Protocols that cannot publish to topics. Their publishers have separate cross-protocol tests.
const TO_QUEUES_ONLY: [&str; 1] = ["bunqueue"];

#[test]
fn every_registered_protocol_is_in_the_matrix() {
    let covered: BTreeSet<_> = peers().iter().map(|p| p.protocol).collect();
    let protocols = framegate_adaptor_api::internal::protocols().expect("registry");
    let mut registered: BTreeSet<_> =
        protocols.iter().map(|p| p.name).filter(|name| !harness::lines::EXAMPLES.contains(name)).collect();
    // AMQP 1.0 has its own adaptor, but shares the registration of `amqp`.
    registered.insert("amqp10");
    // Its clients can neither choose a topic nor subscribe. `tests/wire/socket` checks what crosses.
    registered.remove("socket");
    assert_eq!(covered, registered, "each protocol needs a publisher and a consumer in harness/peers.rs");
    for protocol in registered {
        assert!(
            TO_QUEUES_ONLY.contains(&protocol)
                || peers().iter().any(|p| p.protocol == protocol && p.publish.is_some()),
            "{protocol} has no publisher"
        );
        assert!(
            peers().iter().any(|p| p.protocol == protocol && p.subscribe.is_some()),
            "{protocol} has no consumer"
        );
    }
}
