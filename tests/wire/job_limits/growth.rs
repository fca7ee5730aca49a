//! Memory budgets, paging, and reuse of obliterated queues.

use harness::bunqueue::{Bunqueue, Value, map};
use harness::{Gateway, Options};

use super::{complete, state, text};
use crate::bunqueue::limits::{push, started};

fn connect(gateway: &Gateway) -> Bunqueue {
    Bunqueue::connect(&gateway.address("bunqueue"))
}

/// Returns options whose memory budget allows 250,000 bytes of completed jobs and 500,000 bytes of logs.
fn small_budget_options() -> Options {
    Options::default().config("[limits]\nindex_bytes_max = 2000000\n")
}

/// Restarts from a snapshot.
fn restart(mut gateway: Gateway) -> Gateway {
    gateway.terminate();
    assert!(gateway.wait().success());
    gateway.restart()
}

#[test]
fn the_oldest_completed_jobs_are_removed_when_results_exceed_the_budget() {
    let gateway = Gateway::start_with(small_budget_options());
    let mut client = connect(&gateway);
    (0..30).for_each(|n| complete(&mut client, "q", &n.to_string(), text(100_000)));
    assert_eq!(["27", "28", "29"].map(|id| state(&mut client, id)), ["unknown", "completed", "completed"]);
    complete(&mut client, "q", "large", text(300_000));
    assert_eq!(["29", "large"].map(|id| state(&mut client, id)), ["unknown", "completed"]);
}

#[test]
fn results_over_budget_are_evicted_only_to_fit_new_results() {
    let (gateway, mut client) = started();
    (0..15).for_each(|n| complete(&mut client, "q", &n.to_string(), text(100_000)));
    let gateway = gateway.kill_and_restart_with(small_budget_options());
    let mut client = connect(&gateway);
    assert_eq!(state(&mut client, "0"), "completed");
    complete(&mut client, "q", "new", text(90_000));
    (0..3).for_each(|n| complete(&mut client, "q", &format!("small{n}"), text(10)));
    assert_eq!(["0", "1"].map(|id| state(&mut client, id)), ["unknown", "completed"]);
}

#[test]
fn logs_count_against_a_budget_across_a_restart() {
    let gateway = Gateway::start_with(small_budget_options());
    let mut client = connect(&gateway);
    push(&mut client, "j", []);
    let line = |bytes| [("id", "j".into()), ("message", text(bytes))];
    client.ok("AddLog", line(200_000));
    client.ok("AddLog", line(200_001));
    let gateway = restart(gateway);
    let mut client = connect(&gateway);
    assert_eq!(client.fails("AddLog", line(200_002)), "limit reached: at most 500000 bytes of job logs");
    client.ok("ClearLogs", [("id", "j".into()), ("keepLogs", 1.into())]);
    client.ok("AddLog", line(200_002));
    let reply = client.ok("GetLogs", [("id", "j".into())]);
    let sizes: Vec<_> =
        reply.get("data").get("logs").list().iter().map(|line| line.get("message").text().len()).collect();
    assert_eq!(sizes, [200_001, 200_002]);
}

#[test]
fn obliterated_queue_frees_its_slot_unless_reused() {
    let gateway = Gateway::start_with(Options::default().config("[limits]\nqueues_max = 12\n"));
    let mut client = connect(&gateway);
    let queue = |name: &str| [("queue", Value::from(name))];
    for name in (0..20).map(|n| format!("q{n}")) {
        client.ok("PUSH", queue(&name));
        client.ok("Obliterate", queue(&name));
    }
    client.ok("PUSH", queue("q18"));
    client.ok("Pause", queue("q19"));
    let gateway = restart(gateway);
    let mut client = connect(&gateway);
    let replies: Vec<_> = (0..12).map(|n| client.call("PUSH", queue(&format!("new{n}")))).collect();
    assert_eq!(replies[0].get("ok"), &Value::Bool(true));
    assert_eq!(replies[11].get("error").text(), "limit reached: at most 12 queues per vhost");
    assert_eq!(client.ok("Count", queue("q18")).get("count").number(), 1.0);
    assert_eq!(client.ok("IsPaused", queue("q19")).get("paused"), &Value::Bool(true));
}

fn page(client: &mut Bunqueue, states: &[&str], ascending: bool, offset: i32, limit: i32) -> Vec<String> {
    let reply = client.ok(
        "GetJobs",
        [
            ("queue", "q".into()),
            ("state", states.to_vec().into()),
            ("asc", ascending.into()),
            ("offset", offset.into()),
            ("limit", limit.into()),
        ],
    );
    reply.get("jobs").list().iter().map(|job| job.get("id").text().to_owned()).collect()
}

#[test]
fn pagination_covers_the_list_and_reflects_changes() {
    let (_gateway, mut client) = started();
    let id = |n: i32| format!("{n:03}");
    let jobs: Vec<_> =
        (0..300).map(|n| map([("customId", id(n).into()), ("priority", (n % 2).into())])).collect();
    client.ok("PUSHB", [("queue", "q".into()), ("jobs", jobs.into())]);
    for n in [1, 151, 299] {
        client.ok("Discard", [("id", id(n).into())]);
    }
    for (states, step) in [(&[][..], 1), (&["waiting"], 2)] {
        let mut expected: Vec<_> = (0..300).step_by(step).map(id).collect();
        for ascending in [true, false] {
            let pages =
                (0..300).step_by(44).flat_map(|offset| page(&mut client, states, ascending, offset, 44));
            assert_eq!(pages.collect::<Vec<_>>(), expected);
            expected.reverse();
        }
    }
    assert_eq!(page(&mut client, &["prioritized"], true, 0, 2), ["003", "005"]);
    client.ok("PULL", [("queue", "q".into())]);
    assert_eq!(page(&mut client, &["prioritized"], true, 2, 1), ["009"]);
    client.ok("Cancel", [("id", "005".into())]);
    push(&mut client, "last", [("priority", 1.into())]);
    assert_eq!(page(&mut client, &["prioritized"], true, 3, 1), ["013"]);
}

#[test]
fn pipelined_lists_are_all_answered() {
    let (_gateway, mut client) = started();
    push(&mut client, "j", []);
    let requests: Vec<_> = (0..20).map(|_| client.send("GetJobs", map([("queue", "q".into())]))).collect();
    for request in requests {
        assert_eq!(client.reply(&request).get("jobs").at(0).get("id").text(), "j");
    }
}
