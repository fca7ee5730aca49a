//! A key that is stuck on a long backlog.

use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::{ack, event, ids, poll};

const MEMORY_MIB: u64 = 256;
const BATCH: u64 = 500;

/// Publishes the next event of another key, which must be the only one that a member gets.
fn pass_other_key(gateway: &Gateway, n: u64) {
    gateway.http().publish("t", &event("other", n));
    let events = poll(gateway, "wait=25");
    assert_eq!(ids(&events), [format!("other-{n}")]);
    ack(gateway, &events);
}

/// In the full tier, the bodies alone exceed the limit.
fn assert_within_budgets(gateway: &Gateway) {
    let peak_mib = (gateway.peak_rss_kib() - gateway.file_rss_kib()) / 1024;
    println!("peak: {peak_mib} MiB");
    assert!(peak_mib < MEMORY_MIB / 2, "the server has used {peak_mib} MiB");
}

#[test]
fn a_key_that_is_stuck_on_a_backlog_holds_back_no_other() {
    let is_full_tier = matches!(std::env::var("FRAMEGATE_TEST_TIER").as_deref(), Ok("full" | "soak"));
    let backlog = if is_full_tier { 200_000 } else { 10_000 };
    let config = format!("limits.memory_bytes = '{MEMORY_MIB}MiB'\n");
    // The allocator keeps memory for each thread, so their number must not depend on the machine.
    let gateway = Gateway::start_with(Options::default().config(&config).env("TOKIO_WORKER_THREADS", "2"));
    gateway.http().publish("t", &event("stuck", 0));
    let first = poll(&gateway, "distribution=ordered&from=earliest&wait=25");
    gateway
        .http()
        .post("/v1/acks", json!({"nacks": [{"id": first[0]["framegateackid"], "delay": 3_600_000}]}));

    let data = "x".repeat(1024);
    for batch in 0..backlog / BATCH {
        let events = (1..=BATCH).map(|n| {
            let mut event = event("stuck", batch * BATCH + n);
            event["data"] = data.as_str().into();
            event
        });
        gateway.http().publish("t", &Value::from_iter(events));
        if batch % 10 == 9 {
            pass_other_key(&gateway, batch);
        }
    }
    assert_eq!(gateway.admin().get("/topics/t/groups/g")["lag"], backlog + 1);
    assert_within_budgets(&gateway);

    // The keys are not stored, so the server must read the whole backlog to find the new event.
    let gateway = gateway.kill_and_restart();
    pass_other_key(&gateway, backlog);
    assert_within_budgets(&gateway);

    gateway.http().delete("/v1/topics/t/history?offset=0");
    for n in 1..=3 {
        let events = poll(&gateway, "wait=25");
        assert_eq!(ids(&events), [format!("stuck-{n}")]);
        ack(&gateway, &events);
    }
}
