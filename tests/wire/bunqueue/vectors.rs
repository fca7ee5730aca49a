//! Replays TCP sessions recorded from bunqueue. Each deviation is listed with its reason.

use harness::bunqueue::{Bunqueue, Value, map};
use harness::{Options, wait_until};

use crate::bunqueue::replay::{Deviation, Entry, Replay, TOKENS, entries, now_ms};

#[test]
fn handshake() {
    let mut without_auth = Replay::start(Options::default());
    let mut with_auth = Replay::start(Options::default().config(TOKENS));
    for entry in entries(include_str!("../../vectors/bunqueue/01-handshake.json")) {
        let deviation = match entry.name.as_str() {
            // An unnecessary token is accepted, so that clients do not reconnect forever.
            "auth_when_no_tokens_configured" => Some(Deviation::Success),
            "authserver_missing_token" => Some(Deviation::Error("Invalid token")),
            _ => None,
        };
        let replay = if entry.name.starts_with("authserver_") { &mut with_auth } else { &mut without_auth };
        let placeholder = replay.connect();
        let mut main = std::mem::replace(&mut replay.main, placeholder);
        replay.exchange(&mut main, &entry, deviation.as_ref());
        if entry.name != "oversize_frame" {
            replay.main = main;
        } else {
            assert!(main.try_next_reply().is_err(), "the connection is closed");
        }
    }
    without_auth.finish();
    with_auth.finish();
}

/// Replays a recording on one connection.
fn replay(
    text: &str,
    before_entry: impl Fn(&str, &mut Replay),
    deviation: impl Fn(&str) -> Option<Deviation>,
) {
    replay_all(entries(text), before_entry, deviation);
}

fn replay_all(
    entries: Vec<Entry>,
    before_entry: impl Fn(&str, &mut Replay),
    deviation: impl Fn(&str) -> Option<Deviation>,
) {
    let mut replay = Replay::start(Options::default());
    let mut other = None;
    for entry in entries {
        before_entry(&entry.name, &mut replay);
        if entry.name == "other_conn_pull" {
            let mut client = replay.connect();
            replay.exchange(&mut client, &entry, deviation(&entry.name).as_ref());
            other = Some(client);
            continue;
        }
        if entry.name == "state_after_disconnect" {
            drop(other.take());
            wait_for_state(&mut replay, "d1", "waiting");
        }
        let placeholder = replay.connect();
        let mut main = std::mem::replace(&mut replay.main, placeholder);
        replay.exchange(&mut main, &entry, deviation(&entry.name).as_ref());
        replay.main = main;
    }
    replay.finish();
}

/// Waits until a job is in a state.
fn wait_for_state(replay: &mut Replay, id: &str, state: &str) {
    let mut client = replay.connect();
    wait_until("a job's state", || {
        (client.ok("GetState", [("id", id.into())]).get("state").text() == state).then_some(())
    });
}

/// Errors that replace a JavaScript exception message in the recording.
const REPLACED_ERRORS: &[(&str, &str)] = &[("pushb_no_jobs", "jobs is required")];

fn replaced_error(name: &str) -> Option<Deviation> {
    REPLACED_ERRORS.iter().find(|(entry, _)| *entry == name).map(|(_, text)| Deviation::Error(text))
}

#[test]
fn push() {
    replay(
        include_str!("../../vectors/bunqueue/02-push.json"),
        |_, _| (),
        |name| match name {
            // A legacy client gets the job name back inside the data.
            "push_legacy_pull" => Some(Deviation::Success),
            // The job's TTL has already elapsed. It expires immediately rather than at the next pull.
            "getjob_after_push_all_options" => Some(Deviation::Error("Job not found")),
            // bunqueue accepts these since 2.9.11. `bunqueue_coercions` checks the resulting jobs.
            "push_error_priority_too_high"
            | "push_error_priority_float"
            | "push_error_priority_string"
            | "push_error_delay_negative"
            | "push_error_delay_too_big"
            | "push_error_timeout_too_big"
            | "push_error_attempts_zero"
            | "push_error_attempts_1001"
            | "push_error_attempts_float"
            | "push_error_backoff_too_big"
            | "push_error_backoff_bad_type"
            | "push_error_backoff_no_delay"
            | "push_error_ttl_too_big"
            | "pushb_error_index" => Some(Deviation::Success),
            name => replaced_error(name),
        },
    );
}

#[test]
fn flows() {
    // This recording continues with a flow created by the previous one.
    let mut all = entries(include_str!("../../vectors/bunqueue/02-push.json"));
    all.retain(|entry| entry.name == "pushf_tree");
    all.extend(entries(include_str!("../../vectors/bunqueue/03-flow.json")));
    replay_all(
        all,
        |_, _| (),
        |name| match name {
            // The timeline also shows why the parent failed.
            "parent_job_after_child_failure" => Some(Deviation::Success),
            _ => None,
        },
    );
}

#[test]
fn flows_of_older_clients() {
    replay(
        include_str!("../../vectors/bunqueue/12-legacy-python-flow.json"),
        |_, _| (),
        |name| match name {
            // The child is accepted and linked when its parent is pushed.
            "child_push_pending_parent" => Some(Deviation::Success),
            _ => None,
        },
    );
}

#[test]
fn pull_ack_fail() {
    let before_entry = |name: &str, replay: &mut Replay| match name {
        "ack_after_timeout" => wait_for_state(replay, "to1", "failed"),
        "pull_expired_ttl" => wait_for_state(replay, "ttl1", "unknown"),
        _ => {}
    };
    let deviation = |name: &str| match name {
        // The disconnect is a stall, which uses an attempt and makes the job due again.
        "job_after_disconnect" => Some(Deviation::Except(&["attempts", "stallCount", "runAt"])),
        name => replaced_error(name),
    };
    replay(include_str!("../../vectors/bunqueue/04-pull-ack-fail.json"), before_entry, deviation);
}

#[test]
fn queries() {
    let mut all = entries(include_str!("../../vectors/bunqueue/05-queries.json"));
    // Since 2.9.11, an object is stored as the progress 0 with its JSON as the message.
    for entry in all.iter_mut().skip_while(|entry| entry.name != "progress_object") {
        let mut job = entry.reply.get("job").clone();
        let message = Value::from(r#"{"step":2}"#);
        if entry.name == "getprogress_object" {
            entry.reply.set("progress", 0.into());
            entry.reply.set("message", message);
        } else if *job.get("id") == "q1".into() {
            job.set("progress", 0.into());
            job.set("progressMessage", message);
            entry.reply.set("job", job);
        }
    }
    replay_all(
        all,
        |_, _| (),
        |name| match name {
            // The recorded server also held queues from other recordings.
            "listqueues" | "clean_completed" => Some(Deviation::Skip),
            // The message of 2.9.14.
            "cancel_active" => {
                Some(Deviation::Error("Job cannot be cancelled: not in queue (current state: active)"))
            }
            _ => None,
        },
    );
}

#[test]
fn limits() {
    replay(
        include_str!("../../vectors/bunqueue/08-limits-config-groups.json"),
        |_, _| (),
        |name| match name {
            // Jobs that are already active count towards a new concurrency limit.
            "pullb_concurrency" | "get_queue_limits_conc" => Some(Deviation::Success),
            name => replaced_error(name),
        },
    );
}

#[test]
fn workers() {
    replay(include_str!("../../vectors/bunqueue/07-workers.json"), |_, _| (), |_| None);
}

#[test]
fn locks_and_stalls() {
    let before_entry = |name: &str, replay: &mut Replay| match name {
        "job_after_lock_expiry" => wait_for_state(replay, "lk1", "waiting"),
        "dlq_stalled" => wait_for_state(replay, "st1", "failed"),
        _ => {}
    };
    replay(include_str!("../../vectors/bunqueue/11-locks-stalls.json"), before_entry, |name| match name {
        // A requeued job's `runAt` is the time at which it was requeued.
        "job_after_lock_expiry" => Some(Deviation::Success),
        // A late acknowledgement is ignored, because another attempt may have started.
        "late_ack_after_requeue" => Some(Deviation::Success),
        "state_after_late_ack" => Some(Deviation::Success),
        // Locks expire exactly rather than in a periodic sweep, so this one may not have expired yet.
        "heartbeat_after_expiry_before_sweep" | "ack_lockless_after_that" => Some(Deviation::Skip),
        // The timeline also shows the final stall.
        "dlq_stalled" => Some(Deviation::Success),
        _ => None,
    });
}

#[test]
fn schedules() {
    let before_entry = |name: &str, replay: &mut Replay| {
        let mut client = replay.connect();
        let mut wait_for_cron = |cron_name: &str, condition: fn(&Value) -> bool| {
            wait_until("a schedule's state", || {
                condition(&client.call("CronGet", [("name", cron_name.into())])).then_some(())
            });
        };
        match name {
            "cron_every" => replay.comparer.began(1_796_078_614_640.0),
            // The cron patterns are due at multiples of ten seconds, and the recorded list shows no run of them.
            "cron_pattern_tz" => {
                wait_until("the start of a period", || (now_ms() % 10_000.0 < 3000.0).then_some(()));
            }
            "cron_list" => wait_for_cron("now", |reply| *reply.get("cron").get("executions") == 1.into()),
            _ => {}
        }
    };
    replay(include_str!("../../vectors/bunqueue/06-cron.json"), before_entry, |name| match name {
        // The next run depends on the time of day.
        "cron_pattern_tz" | "cron_six_fields" | "cron_alias" | "cron_get" | "cron_list" => {
            Some(Deviation::Except(&["nextRun"]))
        }
        // The job was created before any request mentioned it.
        "pull_immediate_cron_job" => {
            Some(Deviation::Except(&["createdAt", "runAt", "lastHeartbeat", "timestamp"]))
        }
        // A run that is skipped while the first job is active does not count towards the limit.
        "cron_get_fast_while_first_active" => Some(Deviation::Success),
        "cron_bad_timezone" => {
            Some(Deviation::Error("Invalid cron expression: unknown time zone 'Mars/Base'"))
        }
        _ => None,
    });
}

#[test]
fn webhooks_and_stats() {
    let before_entry = |name: &str, replay: &mut Replay| {
        if name == "metrics_queue" {
            let mut client = replay.connect();
            client.ok("PUSH", [("queue", "c.q".into()), ("data", 1.into()), ("jobId", "counted".into())]);
            client.ok("PULL", [("queue", "c.q".into())]);
            client.ok("ACK", [("id", "counted".into())]);
        }
    };
    replay(include_str!("../../vectors/bunqueue/09-webhooks-stats.json"), before_entry, |name| match name {
        "stats" | "metrics" | "prometheus" | "dashboard_overview" | "dashboard_queues" => {
            Some(Deviation::Shape)
        }
        "dashboard_queue" => Some(Deviation::Except(&["totalFailed"])),
        // The timestamp belongs to a job that completed before this request.
        "metrics_queue" => Some(Deviation::Except(&["prevTS"])),
        _ => None,
    });
}

/// Runs the commands that caused the recorded event `name`.
fn trigger_event(name: &str, replay: &mut Replay) {
    let mut client = replay.connect();
    let queue = || ("queue", Value::from("ev.q"));
    let push = |client: &mut Bunqueue, id: &str, data: Value, option: (&str, Value)| {
        client.ok("PUSH", [queue(), ("jobId", id.into()), ("data", data), option]);
    };
    let push_unique = |client: &mut Bunqueue| {
        client
            .ok("PUSH", [queue(), ("data", 1.into()), ("uniqueKey", "key".into())])
            .get("id")
            .text()
            .to_owned()
    };
    match name {
        "event_push_1" => {
            let backoff = map([("type", "fixed".into()), ("delay", 10.into())]);
            push(&mut client, "e1", map([("a", 1.into())]), ("backoff", backoff));
        }
        "event_push_delayed_1" => push(&mut client, "e1d", 1.into(), ("delay", 60_000.into())),
        "event_pull_1" => drop(client.ok("PULL", [queue(), ("detach", true.into())])),
        "event_progress_1" => {
            let progress = [("id", "e1".into()), ("progress", 50.into()), ("message", "half".into())];
            client.ok("Progress", progress);
        }
        "event_fail_retry_1" => drop(client.ok("FAIL", [("id", "e1".into()), ("error", "boom".into())])),
        "event_pull_2_1" => {
            client.ok("PULL", [queue(), ("timeout", 5000.into()), ("detach", true.into())]);
        }
        "event_complete_1" => {
            client.ok("ACK", [("id", "e1".into()), ("result", map([("ok", 1.into())]))]);
        }
        "event_duplicated_1" => assert_eq!(push_unique(&mut client), push_unique(&mut client)),
        "event_removed_1" => drop(client.ok("Cancel", [("id", "e1d".into())])),
        "event_moved_to_delayed_1" => {
            let job = client.ok("PULL", [queue(), ("detach", true.into())]);
            let id = job.get("job").get("id").clone();
            client.ok("MoveToDelayed", [("id", id.clone()), ("delay", 1000.into())]);
            // Keep the job from being pulled below on a slow machine. This emits no event.
            client.ok("ChangeDelay", [("id", id), ("delay", 3_600_000.into())]);
        }
        "event_terminal_fail_1" => {
            push(&mut client, "e3", 1.into(), ("maxAttempts", 1.into()));
            client.ok("PULL", [queue(), ("detach", true.into())]);
            client.ok("FAIL", [("id", "e3".into()), ("error", "final".into())]);
        }
        "event_waiting_children_1" => {
            client.ok("RetryDlq", [queue()]);
            client.ok("PULL", [queue(), ("detach", true.into())]);
            client.ok("MoveToWaitingChildren", [("id", "e3".into())]);
        }
        "event_pause_1" => drop(client.ok("Pause", [queue()])),
        "event_resume_1" => drop(client.ok("Resume", [queue()])),
        "event_pushb_1" => {
            let job = || map([("data", 1.into())]);
            client.ok("PUSHB", [queue(), ("jobs", Value::List(vec![job(), job()]))]);
        }
        _ => {}
    }
}

#[test]
fn events() {
    let mut replay = Replay::start(Options::default());
    for entry in entries(include_str!("../../vectors/bunqueue/10-events.json")) {
        // An event can arrive before the reply to the command that caused it.
        let caused_ms = now_ms();
        trigger_event(&entry.name, &mut replay);
        // A name that ends in `_1` is the first event of a command. Later events keep that command's time.
        replay.caused_ms =
            Some(replay.caused_ms.filter(|_| !entry.name.ends_with("_1")).unwrap_or(caused_ms));
        let placeholder = replay.connect();
        let mut main = std::mem::replace(&mut replay.main, placeholder);
        replay.exchange(&mut main, &entry, None);
        replay.main = main;
    }
    replay.finish();
}
