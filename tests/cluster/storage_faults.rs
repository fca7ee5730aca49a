//! Gateways on a NATS cluster that has a damaged replica, or that runs out of space.

use harness::messagex::MessageX;
use harness::sharding::log_in;
use harness::{Gateway, wait_until};
use serde_json::json;

use crate::gateways::options;
use crate::nats::Nats;

const QUOTA: u64 = 6 << 20;
const BODY_BYTES: usize = 200_000;

fn publish(client: &mut MessageX, number: usize) {
    client.publish("q", &json!(format!("{number} {}", "x".repeat(BODY_BYTES))));
}

/// Consumes and acknowledges `count` messages, and returns their numbers.
fn consume(gateway: &Gateway, count: usize) -> Vec<usize> {
    let mut client = log_in(gateway, "/");
    client.consume("q", 5);
    let mut next = || {
        let delivery = client.delivery();
        client.ack(&delivery);
        let body = delivery["body"].as_str().expect("a string");
        body.split_once(' ').expect("a number").0.parse().expect("a number")
    };
    (0..count).map(|_| next()).collect()
}

fn wait_until_blocked(gateway: &Gateway, is_blocked: bool) {
    wait_until(&format!("the low-disk alarm to be {is_blocked}"), || {
        (gateway.metric("framegate_held_disk_low") == f64::from(is_blocked)).then_some(())
    });
}

#[test]
fn a_gateway_starts_on_a_damaged_leader_and_names_it() {
    const MESSAGES: usize = 90;
    let mut nats = Nats::cluster();
    let options = options(&nats, "g0", "").env("FRAMEGATE_STORAGE__JETSTREAM__REPLICAS", "3");
    let mut gateway = Gateway::start_with(options.clone());
    let mut client = log_in(&gateway, "/");
    client.declare("q");
    (0..MESSAGES).for_each(|number| publish(&mut client, number));
    drop(client);
    gateway.terminate();
    assert!(gateway.wait().success(), "{}", gateway.log());
    nats.damage(1);
    nats.elect(1);

    let gateway = Gateway::start_with(options);
    assert_eq!(consume(&gateway, MESSAGES), Vec::from_iter(0..MESSAGES));
    let log = gateway.log();
    let warnings: Vec<_> =
        log.lines().filter(|line| line.contains("replica of the stream is damaged")).collect();
    assert!(!warnings.is_empty() && warnings.iter().all(|line| line.contains("n1")), "{log}");
}

/// Sends more than twice the quota, from more publishers at once than it has room for.
fn check_quota(gateway: Gateway) {
    const PUBLISHERS: usize = 35;
    wait_until("the quota", || {
        (gateway.metric("framegate_storage_free_min_bytes") <= (QUOTA / 2) as f64).then_some(())
    });
    log_in(&gateway, "/").declare("q");
    std::thread::scope(|scope| {
        for (publisher, mut client) in Vec::from_iter((0..PUBLISHERS).map(|n| (n, log_in(&gateway, "/")))) {
            scope.spawn(move || {
                // The last publishers wait until the queue has been drained several times.
                client.socket().set_read_timeout(Some(5 * harness::wait::WAIT_MAX)).expect("set");
                (0..2).for_each(|round| publish(&mut client, 2 * publisher + round));
            });
        }
        wait_until_blocked(&gateway, true);
        let node = gateway.admin().fetch("/nodes").json()["nodes"][0].take();
        assert!(node["disk_free_min_bytes"].as_u64().is_some_and(|bytes| bytes <= QUOTA / 2), "{node}");
        assert!(node["disk_free_bytes"].as_u64().is_some_and(|bytes| bytes < QUOTA), "{node}");
        let mut numbers = consume(&gateway, 2 * PUBLISHERS);
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..2 * PUBLISHERS));
    });
    wait_until_blocked(&gateway, false);
    // This confirmation follows the acknowledgements in the log.
    publish(&mut log_in(&gateway, "/"), 1000);
    assert!(!gateway.log().contains("JetStream is full"), "{}", gateway.log());
    assert_eq!(consume(&gateway.restart(), 1), [1000]);
}

#[test]
fn a_stream_s_limit_blocks_publishers_until_consumers_free_space() {
    let nats = Nats::single();
    let gateway = Gateway::start_with(options(&nats, "g0", ""));
    nats.configure_stream("max_bytes", QUOTA);
    check_quota(gateway);
}

#[test]
fn an_account_s_limit_blocks_publishers_until_consumers_free_space() {
    let nats = Nats::with_config(&format!(
        "accounts {{ A {{ jetstream {{ max_file: {QUOTA} }}, users: [{{ user: a }}] }} }}\nno_auth_user: a"
    ));
    check_quota(Gateway::start_with(options(&nats, "g0", "")));
}

#[test]
fn an_idle_owner_frees_consumed_messages_for_a_limit_that_is_set_later() {
    const MESSAGES: usize = 18;
    let check = |restarts: bool| {
        let nats = Nats::single();
        let mut gateway = Gateway::start_with(options(&nats, "g0", ""));
        let mut client = log_in(&gateway, "/");
        client.declare("q");
        (0..MESSAGES).for_each(|number| publish(&mut client, number));
        assert_eq!(consume(&gateway, MESSAGES), Vec::from_iter(0..MESSAGES));
        // This confirmation follows the acknowledgements in the log.
        client.declare("other");
        drop(client);
        let stored = || nats.stream_api("INFO", &json!({}))["state"]["bytes"].as_u64().expect("a size");
        assert!(stored() > QUOTA / 2);
        nats.configure_stream("max_bytes", QUOTA);
        if restarts {
            gateway = gateway.restart();
        }
        wait_until("the stream to shrink", || (stored() < QUOTA / 4).then_some(()));
        wait_until_blocked(&gateway, false);
        publish(&mut log_in(&gateway, "/"), 1000);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check(true));
        check(false);
    });
}

#[test]
fn a_message_beyond_the_quota_is_refused_and_removing_the_quota_unblocks() {
    let nats = Nats::single();
    let gateway =
        Gateway::start_with(options(&nats, "g0", "protocols.cloudevents.event_bytes_max = 8000000"));
    nats.configure_stream("max_bytes", QUOTA);
    wait_until("the quota", || {
        (gateway.metric("framegate_storage_free_min_bytes") == (QUOTA / 2) as f64).then_some(())
    });
    let post = |bytes: usize| gateway.http().publish_bytes("t", &vec![0; bytes]).status;
    assert_eq!(post(QUOTA as usize), 413);
    assert_eq!(post(QUOTA as usize / 2), 202);
    wait_until_blocked(&gateway, true);
    assert_eq!(post(1), 503);
    nats.configure_stream("max_bytes", -1);
    wait_until_blocked(&gateway, false);
    assert_eq!(post(QUOTA as usize), 202);
}

#[test]
fn a_publish_that_crosses_the_quota_is_refused_if_it_must_not_wait() {
    let nats = Nats::single();
    let gateway =
        Gateway::start_with(options(&nats, "g0", "protocols.cloudevents.event_bytes_max = 8000000"));
    nats.configure_stream("max_bytes", QUOTA);
    wait_until("the quota", || {
        (gateway.metric("framegate_storage_free_min_bytes") == (QUOTA / 2) as f64).then_some(())
    });
    let body = vec![0; QUOTA as usize * 3 / 8];
    let post = || gateway.http().publish_bytes("t", &body).status;
    assert_eq!([post(), post()], [202, 503]);
}

#[test]
fn a_purge_of_a_replicated_stream_ends_its_owner() {
    let nats = Nats::cluster();
    let mut gateway =
        Gateway::start_with(options(&nats, "g0", "").env("FRAMEGATE_STORAGE__JETSTREAM__REPLICAS", "3"));
    log_in(&gateway, "/").declare("q");
    nats.stream_api("PURGE", &json!({}));
    assert_eq!(gateway.wait().code(), Some(70), "{}", gateway.log());
    let log = gateway.log();
    assert!(log.lines().any(|line| line.contains("FG_framegate_0") && line.contains("was purged")), "{log}");
}
