//! Data directories on which 0.1.0 exits after every start, because a lock expiry writes too large a block.

use harness::bunqueue::{Bunqueue, Value};
use harness::{Gateway, Options, wait_until};

use super::data::unpack_directory;
use super::recordings::V0_1_0;
use super::released_data::open_directory;

/// Opens a recording and waits until `count` jobs are in `state`, both before and after a kill.
fn recover(recording: &str, state: &str, count: u32) -> (Gateway, Bunqueue) {
    let wait_for_jobs = |gateway: &Gateway| {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        wait_until("the locks to expire", || {
            let reply = client.ok("GetJobCounts", [("queue", "q".into())]);
            (reply.get("counts").get(state).number() == f64::from(count)).then_some(())
        });
        // The reply to a push shows that the journal has accepted all earlier records.
        client.ok("PUSH", [("queue", "other".into())]);
        client
    };
    let gateway = open_directory(Options::default(), |data| unpack_directory(&V0_1_0.path(recording), data));
    wait_for_jobs(&gateway);
    let gateway = gateway.kill_and_restart();
    let client = wait_for_jobs(&gateway);
    (gateway, client)
}

/// Pads a number with zero bytes to `len` bytes, like the script that wrote the fixtures.
fn padded(number: u32, len: usize) -> String {
    let digits = number.to_string();
    format!("{digits}{}", "\0".repeat(len - digits.len()))
}

#[test]
fn jobs_whose_logs_exceed_a_block_are_requeued_and_complete_in_one_batch() {
    let (_gateway, mut client) = recover("crash-loop-logs", "waiting", 100);
    let reply = client.ok("PULLB", [("queue", "q".into()), ("count", 100.into())]);
    let ids: Vec<Value> = reply.get("jobs").list().iter().map(|job| job.get("id").clone()).collect();
    client.ok("ACKB", [("ids", ids.into())]);
    let stats = client.ok("Metrics", []);
    assert_eq!(stats.get("metrics").get("totalCompleted").number(), 100.0);

    // Only the newest completed jobs fit the memory budget.
    let last = reply.get("jobs").at(99);
    let logs = client.ok("GetLogs", [("id", last.get("id").clone())]);
    let expected = padded(last.get("id").text().parse().expect("numeric id"), 1_800_000);
    assert!(logs.get("data").get("logs").at(0).get("message").text() == expected);
}

#[test]
fn lock_expiry_fails_every_job_of_a_deep_flow() {
    let (_gateway, mut client) = recover("crash-loop-flow", "failed", 500);
    let root = client.ok("GetJob", [("id", padded(499, 1000).into())]);
    let reason = root.get("job").get("failedReason").text();
    assert!(reason.starts_with("Child job 498") && reason.len() < 4096, "{reason:?}");
}
