//! Data that is removed from the stream while it has an owner.

use framegate_storage::{Ownership, StoreError};
use serde_json::json;

use super::{Log, SHARD, open, owner, without_heartbeats};
use crate::nats::Nats;

fn assert_purged(error: &StoreError) {
    let text = error.to_string();
    assert!(matches!(error, StoreError::Corrupt { .. }), "{text}");
    assert!(text.contains("FG_framegate_0") && text.contains("was purged"), "{text}");
}

/// Writes three extents and a snapshot, lets `remove` delete data, and expects the claim to fail.
fn check_removal(remove: impl FnOnce(&Nats)) -> Nats {
    let nats = Nats::single();
    let mut options = without_heartbeats(&nats);
    options.extent_bytes = 1000;
    let mut log = Log::open(options);
    for _ in 0..3 {
        log.write(1000);
    }
    log.snapshot(1, &["state".into()]);
    remove(&nats);
    assert_purged(&log.wait_for_failure());
    nats
}

#[test]
fn an_owner_fails_when_needed_messages_are_removed() {
    std::thread::scope(|scope| {
        for request in [json!({}), json!({ "filter": "fg.framegate.0.log.3" })] {
            scope.spawn(move || drop(check_removal(|nats| drop(nats.stream_api("PURGE", &request)))));
        }
        check_removal(|nats| {
            // NATS refuses a `max_age` below the duplicate window.
            for key in ["duplicate_window", "max_age"] {
                nats.configure_stream(key, 1_000_000_000);
            }
        });
    });
}

#[test]
fn a_log_that_was_purged_up_to_a_sequence_is_not_taken_over() {
    let nats = check_removal(|nats| drop(nats.stream_api("PURGE", &json!({ "seq": 4 }))));
    let standby = open(nats.options());
    assert_purged(&standby.claim_if(SHARD, &owner(&standby), Box::new(drop)).expect_err("a refusal"));
}
