//! Tests of task ownership, deduplication, limits, timeouts and recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::*;
use crate::store::layout::{self, SegmentCounts, TaskLoader};
use crate::tasks::ReplyContent;

const NOW: Now = after(0);
const DAY_MS: i64 = 86_400_000;
const INPUT_REQUIRED: &str =
    r#"{"task":{"id":"theirs","contextId":"c","status":{"state":"TASK_STATE_INPUT_REQUIRED"}}}"#;
const WORKING: &str = r#"{"task":{"id":"theirs","contextId":"c","status":{"state":"TASK_STATE_WORKING"}}}"#;
const COMPLETED: &str =
    r#"{"task":{"id":"theirs","contextId":"c","status":{"state":"TASK_STATE_COMPLETED"}}}"#;

const fn after(ms: u64) -> Now {
    Now::at(1_767_225_600_000 + ms)
}

fn new_table(settings: Settings) -> TaskTable {
    TaskTable::new(settings, Arc::default())
}

/// Settings in which only the global byte budget applies.
fn global_budget(tasks_bytes_max: usize) -> Settings {
    Settings { tasks_bytes_max, tasks_bytes_per_user_max: Some(1 << 30), ..Settings::default() }
}

fn user(name: &str) -> Owner<'_> {
    Owner { name, account: 1, has_legacy_tasks: true }
}

fn send_at(table: &TaskTable, owner: &str, message: &Value, now: Now) -> Result<Submission, Fault> {
    table.submit(&NewMessage { agent: "a", owner: user(owner), message, stream: false, exposed: false, now })
}

fn send(table: &TaskTable, owner: &str, message: &Value) -> Result<Submission, Fault> {
    send_at(table, owner, message, NOW)
}

fn accepted(submission: Result<Submission, Fault>) -> (TaskSnapshot, String) {
    match submission.unwrap() {
        Submission::New(task, call) => (task, call),
        Submission::Duplicate(task) => panic!("duplicate of {}", task.key),
    }
}

fn reply(table: &TaskTable, call: &str, position: u64, data: &str) -> ReplyOutcome {
    let content = ReplyContent::parse(None, &bytes::Bytes::copy_from_slice(data.as_bytes()));
    let reply = AgentReply { call: call.to_owned(), content, done: false, seq: None, instance: None };
    table.apply_reply(reply, position, &PendingQueries::default(), NOW).1
}

fn state(table: &TaskTable, key: &str) -> Option<State> {
    table.snapshot(key, View::SUMMARY).map(|task| task.record.state())
}

fn task_json(table: &TaskTable, key: &str) -> String {
    document::to_string(&table.snapshot(key, View::FULL).unwrap().record.task)
}

fn message(id: u64, bytes: usize) -> Value {
    json!({"messageId": id.to_string(), "parts": [{"text": "x".repeat(bytes)}]})
}

fn follow_up(id: u64, bytes: usize) -> Value {
    let mut message = message(id, bytes);
    message["taskId"] = "theirs".into();
    message
}

/// An in-memory key-value store for one task.
#[derive(Default)]
struct Disk {
    entries: BTreeMap<String, Vec<u8>>,
    counts: SegmentCounts,
}

impl Disk {
    /// Returns the number of bytes written.
    fn save(&mut self, table: &TaskTable, key: &str) -> usize {
        let mut bytes = 0;
        self.counts = layout::write_task(key, table.take_delta(key).unwrap(), self.counts, |key, value| {
            bytes += value.map_or(0, <[u8]>::len);
            match value {
                Some(value) => self.entries.insert(key.to_owned(), value.to_vec()),
                None => self.entries.remove(key),
            };
        });
        bytes
    }

    fn load(&self, settings: Settings) -> TaskTable {
        let table = new_table(settings);
        let mut loader = TaskLoader::new(&table, NOW);
        self.entries.iter().for_each(|(key, value)| loader.push(key, value));
        assert_eq!(loader.finish()[0].1, self.counts);
        table
    }
}

fn restart(table: &TaskTable, key: &str, settings: Settings) -> TaskTable {
    let mut disk = Disk::default();
    disk.save(table, key);
    disk.load(settings)
}

#[test]
fn only_the_owner_can_continue_a_task_until_it_ends() {
    let table = new_table(Settings::default());
    let (_, call) = accepted(send(&table, "u", &message(1, 1)));
    assert_eq!(reply(&table, &call, 1, INPUT_REQUIRED), ReplyOutcome::Checkpoint);
    let find = |owner, agent| table.find(user(owner), agent, "theirs", View::SUMMARY);
    assert!(find("u", Some("a")).is_ok());
    assert_eq!(find("other", None).unwrap_err(), Fault::task_not_found());
    assert_eq!(find("u", Some("b")).unwrap_err(), Fault::task_not_found());
    assert_eq!(send(&table, "other", &follow_up(2, 1)).err(), Some(Fault::task_not_found()));
    let other_context = json!({"messageId": "2", "taskId": "theirs", "contextId": "x"});
    assert_eq!(send(&table, "u", &other_context).err().unwrap().kind, FaultKind::Params);
    let (task, call) = accepted(send(&table, "u", &follow_up(2, 1)));
    assert_eq!((task.record.id(), task.record.sent.len()), ("theirs", 2));
    assert_eq!(reply(&table, &call, 2, COMPLETED), ReplyOutcome::Checkpoint);
    assert_eq!(send(&table, "u", &follow_up(3, 1)).err().unwrap().kind, FaultKind::Unsupported);
    assert_eq!(reply(&table, &call, 3, COMPLETED), ReplyOutcome::Late);
    assert_eq!(reply(&table, "guessed", 4, COMPLETED), ReplyOutcome::Late);
}

#[test]
fn repeated_message_returns_the_same_task() {
    let table = new_table(Settings::default());
    let (first, _) = accepted(send(&table, "u", &message(1, 1)));
    assert!(
        matches!(send(&table, "u", &message(1, 1)), Ok(Submission::Duplicate(task)) if task.key == first.key)
    );
    assert_ne!(accepted(send(&table, "other", &message(1, 1))).0.key, first.key);
    assert_ne!(accepted(send(&table, "u", &message(1, 2))).0.key, first.key);
}

#[test]
fn aborted_message_can_be_retried() {
    let table = new_table(Settings::default());
    let (task, call) = accepted(send(&table, "u", &message(1, 1)));
    table.abort(&task.record, &call);
    let (task, call) = accepted(send(&table, "u", &message(1, 1)));
    reply(&table, &call, 1, INPUT_REQUIRED);
    let before = task_json(&table, &task.key);
    let (task, call) = accepted(send(&table, "u", &follow_up(2, 1)));
    table.abort(&task.record, &call);
    assert_eq!(task_json(&table, &task.key), before);
    accepted(send(&table, "u", &follow_up(2, 1)));
}

#[test]
fn restored_task_deduplicates_messages_and_accepts_replies() {
    let table = new_table(Settings::default());
    let (task, call) = accepted(send(&table, "u", &message(1, 1)));
    reply(&table, &call, 1, INPUT_REQUIRED);
    let table = restart(&table, &task.key, Settings::default());
    assert!(matches!(send(&table, "u", &message(1, 1)), Ok(Submission::Duplicate(_))));
    assert_eq!(reply(&table, &call, 1, COMPLETED), ReplyOutcome::Checkpoint);
    assert_eq!(
        table.find(user("u"), None, "theirs", View::SUMMARY).unwrap().record.state(),
        State::Completed
    );
}

#[test]
fn request_is_new_until_the_agent_replies() {
    let table = new_table(Settings::default());
    let started = || CallState::Started("theirs".to_owned());
    let (_, first) = accepted(send(&table, "u", &message(1, 1)));
    assert_eq!(table.call_state(&first), CallState::New);
    reply(&table, &first, 1, INPUT_REQUIRED);
    let (task, second) = accepted(send(&table, "u", &follow_up(2, 1)));
    assert_eq!((table.call_state(&first), table.call_state(&second)), (started(), CallState::New));
    reply(&table, &second, 2, WORKING);
    let table = restart(&table, &task.key, Settings::default());
    assert_eq!(table.call_state(&second), started());
    table.modify(&task.key, |task| task.cancel(NOW)).unwrap();
    assert_eq!((table.call_state(&second), table.call_state("unknown")), (CallState::Ended, CallState::New));
}

#[test]
fn open_tasks_are_limited_per_user_and_agent() {
    let table = new_table(Settings { tasks_per_user_max: 2, tasks_per_agent_max: 3, ..Settings::default() });
    let send = |owner, id| send(&table, owner, &message(id, 1));
    accepted(send("u", 1));
    let (_, call) = accepted(send("u", 2));
    assert!(send("u", 3).err().unwrap().text.contains("of this user"));
    accepted(send("v", 1));
    assert!(send("v", 2).err().unwrap().text.contains("of this agent"));
    reply(&table, &call, 1, COMPLETED);
    accepted(send("u", 3));
}

#[test]
fn accounts_of_one_name_have_separate_limits() {
    let by_count = Settings { tasks_per_user_max: 1, ..Settings::default() };
    let by_size = Settings { tasks_bytes_per_user_max: Some(150_000), ..Settings::default() };
    for settings in [by_count, by_size] {
        let table = new_table(settings);
        let send_as = |account, id| {
            let owner = Owner { account, ..user("u") };
            let message = &message(id, 100_000);
            table.submit(&NewMessage { agent: "a", owner, message, stream: false, exposed: false, now: NOW })
        };
        for account in [1, 2] {
            accepted(send_as(account, 1));
            assert!(send_as(account, 2).is_err());
        }
    }
}

#[test]
fn timeouts_and_retention_ignore_system_clock_steps() {
    let second = Duration::from_secs(1);
    let settings = Settings { silence: second, pending: 3 * second, keep: 5 * second, ..Settings::default() };
    for step_ms in [0, DAY_MS, -DAY_MS] {
        let stepped = |ms| Now { system_ms: after(ms).system_ms.saturating_add_signed(step_ms), ..after(ms) };
        let table = new_table(settings.clone());
        let (running, call) = accepted(send(&table, "u", &message(1, 1)));
        let (queued, _) = accepted(send(&table, "u", &message(2, 1)));
        let running = running.key.as_str();
        let queued = queued.key.as_str();
        reply(&table, &call, 1, WORKING);
        assert!(matches!(send_at(&table, "u", &message(2, 1), stepped(1)), Ok(Submission::Duplicate(_))));
        assert!(table.expire(stepped(1000)).is_empty());
        assert_eq!(table.expire(stepped(2000)), [running]);
        assert_eq!(
            (state(&table, running), state(&table, queued)),
            (Some(State::Failed), Some(State::Submitted))
        );
        assert_eq!(table.expire(stepped(4000)), [queued]);
        assert_eq!(table.expire(stepped(8000)), [running]);
        assert_eq!((state(&table, running), state(&table, queued)), (None, Some(State::Failed)));

        let table = restart(&table, queued, settings.clone());
        assert!(table.expire(stepped(9000)).is_empty());
        assert_eq!(table.expire(stepped(9001)), [queued]);
    }
}

#[test]
fn retention_ignores_a_restart_that_moves_the_steady_clock_to_system_time() {
    let second = Duration::from_secs(1);
    let settings = Settings { pending: 3 * second, keep: 5 * second, ..Settings::default() };
    let lagging = |ms_ago: u64| {
        let system_ms = NOW.system_ms - ms_ago;
        Now { system_ms, steady_ms: system_ms.saturating_add_signed(-DAY_MS) }
    };
    let table = new_table(settings.clone());
    let (task, _) = accepted(send_at(&table, "u", &message(1, 1), lagging(4000)));
    let key = task.key.as_str();
    assert_eq!(table.expire(lagging(0)), [key]);

    let table = restart(&table, key, settings);
    assert!(table.expire(after(5000)).is_empty());
    assert_eq!(table.expire(after(5001)), [key]);
}

#[test]
fn full_byte_budget_evicts_only_ended_tasks() {
    let table = new_table(global_budget(250_000));
    let send = |id, now| send_at(&table, "u", &message(id, 100_000), now);
    let (first, _) = accepted(send(1, NOW));
    let (second, call) = accepted(send(2, NOW));
    assert!(send(3, after(5000)).err().unwrap().text.ends_with("of 250000 bytes (tasks_bytes_max)"));
    reply(&table, &call, 1, COMPLETED);
    assert!(send(3, NOW).is_err(), "the client has not collected the result yet");
    accepted(send(3, after(1000)));
    assert_eq!((table.contains(&first.key), table.contains(&second.key)), (true, false));
    assert_eq!(table.expire(after(1000)), [second.key], "the stored record is deleted");
}

#[test]
fn one_user_cannot_exhaust_the_budget_or_evict_other_users() {
    let table = new_table(Settings { tasks_bytes_max: 500_000, ..Settings::default() });
    let send = |owner, id| send_at(&table, owner, &message(id, 100_000), after(5000));
    let (ended, call) = accepted(send("v", 1));
    reply(&table, &call, 1, COMPLETED);
    accepted(send("u", 1));
    let (_, call) = accepted(send("u", 2));
    assert!(send("u", 3).err().unwrap().text.ends_with("of 250000 bytes (tasks_bytes_per_user_max)"));
    // Agent output takes the user far beyond their share.
    reply(&table, &call, 2, &"x".repeat(1_000_000));
    accepted(send("v", 2));
    accepted(send("u", 3));
    assert!(table.contains(&ended.key));
}

#[test]
fn stored_tasks_beyond_the_byte_budget_load_and_finish() {
    let table = new_table(Settings::default());
    let (task, call) = accepted(send(&table, "u", &message(1, 100_000)));
    let table = restart(&table, &task.key, Settings { tasks_bytes_max: 10_000, ..Settings::default() });
    assert!(send(&table, "u", &message(2, 1)).is_err());
    reply(&table, &call, 1, INPUT_REQUIRED);
    reply(&table, &call, 2, COMPLETED);
    assert_eq!(state(&table, &task.key), Some(State::Completed));
}

#[test]
fn endless_agent_output_fails_its_task() {
    use ReplyOutcome::{Applied, Checkpoint, Late};

    let table = new_table(global_budget(250_000));
    let (task, call) = accepted(send(&table, "u", &message(1, 1)));
    let status = json!({"state": "TASK_STATE_WORKING", "message": message(2, 100_000)});
    let update = json!({"statusUpdate": {"status": status}}).to_string();
    let outcomes = [1, 2, 3, 4].map(|position| reply(&table, &call, position, &update));
    assert_eq!(outcomes, [Applied, Applied, Checkpoint, Late]);
    assert_eq!(state(&table, &task.key), Some(State::Failed));
}

#[test]
fn bytes_written_per_turn_do_not_grow_with_the_conversation() {
    let table = new_table(Settings::default());
    let mut disk = Disk::default();
    let (task, call) = accepted(send(&table, "u", &message(0, 1000)));
    reply(&table, &call, 1, INPUT_REQUIRED);
    for turn in 1..=200 {
        let (_, call) = accepted(send(&table, "u", &follow_up(turn, 1000)));
        reply(&table, &call, 2 * turn, &"y".repeat(1000));
        reply(&table, &call, 2 * turn + 1, INPUT_REQUIRED);
        let written = disk.save(&table, &task.key);
        assert!(written < 10_000, "turn {turn} wrote {written} bytes");
    }
    assert!(task_json(&disk.load(Settings::default()), &task.key) == task_json(&table, &task.key));
    assert_eq!(table.inner.locked().by_message.len(), crate::limits::CALLS_MAX);
}

#[test]
fn every_sequence_of_changes_is_restored_exactly() {
    let artifact = |id, append| {
        let parts = json!([{"data": {"n": [1]}}, {"text": "t", "mediaType": "text/plain"}]);
        json!({"artifactUpdate": {"append": append, "artifact": {"artifactId": id, "parts": parts}}})
    };
    let status = json!({"state": "TASK_STATE_WORKING", "message": message(7, 1)});
    let history = [message(8, 1), message(9, 1)];
    let replies = [
        "caf\u{e9}".to_owned(),
        artifact("answer", true).to_string(),
        artifact("answer", false).to_string(),
        artifact("other", true).to_string(),
        json!({"statusUpdate": {"status": status}}).to_string(),
        json!({"task": {"history": history, "artifacts": [{"artifactId": "other", "parts": []}]}})
            .to_string(),
    ];
    for sequence in 0..replies.len().pow(3) {
        let mut table = new_table(Settings::default());
        let mut disk = Disk::default();
        let (task, call) = accepted(send(&table, "u", &message(1, 1)));
        reply(&table, &call, 1, WORKING);
        // The three replies are stored one by one, and then once more as a single delta.
        for step in 0..6 {
            let index = sequence / replies.len().pow(step % 3) % replies.len();
            reply(&table, &call, u64::from(step) + 2, &replies[index]);
            if matches!(step, 0..=2 | 5) {
                disk.save(&table, &task.key);
                let restored = disk.load(Settings::default());
                assert_eq!(task_json(&restored, &task.key), task_json(&table, &task.key), "{sequence}");
                if step == 1 {
                    table = restored;
                }
            }
        }
        table.inner.locked().remove(&task.key);
        disk.save(&table, &task.key);
        assert!(disk.entries.is_empty());
    }
}

#[test]
fn migrated_record_keeps_its_inline_lists_when_stored_again() {
    let table = new_table(Settings::default());
    let mut disk = Disk::default();
    let (task, _) = accepted(send(&table, "u", &message(1, 1)));
    let record = table.snapshot(&task.key, View::FULL).unwrap().record;
    disk.entries.insert(format!("task/{}", task.key), serde_json::to_vec(&record).unwrap());
    disk.save(&disk.load(Settings::default()), &task.key);
    assert_eq!(task_json(&disk.load(Settings::default()), &task.key), task_json(&table, &task.key));
}
