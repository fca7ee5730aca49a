//! Group commit: a single publisher needs one sync per message, and concurrent publishers share syncs. The
//! tests compare counters, so they do not depend on machine speed.

use std::fs;
use std::time::Instant;

use harness::messagex::MessageX;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

const SYNCS: &str = "framegate_storage_syncs_total";
const PUBLISHED: &str = "framegate_published_total";

#[test]
fn sequential_publisher_gets_one_sync_per_publish() {
    const MESSAGES: u32 = 200;
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    let syncs = gateway.metric(SYNCS);
    let started = Instant::now();
    for n in 0..MESSAGES {
        client.publish("q", &json!(n));
    }
    let syncs = gateway.metric(SYNCS) - syncs;
    // After an idle second, the shard records its synced position, which costs one more sync.
    let idle_syncs = started.elapsed().as_secs() as f64 + 1.0;
    let min_syncs = f64::from(MESSAGES);
    assert!((min_syncs..=min_syncs + idle_syncs).contains(&syncs), "{syncs} syncs for {MESSAGES} publishes");
}

#[test]
fn publishes_during_a_sync_share_the_next_sync() {
    const PUBLISHERS: usize = 256;
    const ROUNDS: usize = 8;
    let dir = tempfile::tempdir().expect("temporary directory");
    let fault_file = dir.path().join("switch");
    let faults = format!("block-sync-while={}", fault_file.display());
    let gateway = Gateway::start_with(Options::default().env("FRAMEGATE_FAULTS", &faults));
    let address = gateway.address("messagex");
    let mut publishers: Vec<MessageX> = (0..PUBLISHERS).map(|_| MessageX::connect(&address)).collect();
    publishers[0].declare("q");
    let syncs = gateway.metric(SYNCS);
    let published = gateway.metric(PUBLISHED);
    for round in 1..=ROUNDS {
        // Block the sync until every client has published.
        fs::write(&fault_file, "").expect("enable fault");
        let message = json!({"routingKey": "q", "body": round, "persistent": true});
        let send = |client: &mut MessageX| client.try_send("PUBLISH", message.clone()).expect("send");
        let requests: Vec<String> = publishers.iter_mut().map(send).collect();
        let expected = published + (round * PUBLISHERS) as f64;
        wait_until("all publishes to be accepted", || (gateway.metric(PUBLISHED) == expected).then_some(()));
        fs::remove_file(&fault_file).expect("disable fault");
        for (client, request) in publishers.iter_mut().zip(&requests) {
            client.try_response(request).expect("read failed").expect("publish was not confirmed");
        }
    }
    let syncs = gateway.metric(SYNCS) - syncs;
    let mean = (ROUNDS * PUBLISHERS) as f64 / syncs;
    assert!(syncs >= ROUNDS as f64, "{syncs} syncs: expected at least one per round");
    assert!(mean >= 32.0, "{mean} messages per sync");
}
