//! Who may see and continue a task, what is sent twice, limits, and what a restart finds.

use std::time::Duration;

use serde_json::json;

use super::*;

const NOW: u64 = 1_767_225_600_000;

fn desk(settings: Settings) -> Desk {
    Desk::new(settings)
}

fn send(desk: &Desk, owner: &str, message: &Value) -> Result<Opened, Fault> {
    desk.open(&Opening { agent: "a", owner, message, stream: false, exposed: false, now_ms: NOW })
}

fn new(opened: Result<Opened, Fault>) -> (Found, String) {
    match opened {
        Ok(Opened::New(found, call)) => (found, call),
        Ok(Opened::Again(found)) => panic!("sent before: {}", found.key),
        Err(fault) => panic!("{fault:?}"),
    }
}

fn reply(desk: &Desk, call: &str, number: u64, data: &str) -> Heard {
    let said = Said::read(None, &bytes::Bytes::copy_from_slice(data.as_bytes()));
    let word = Word { call: call.to_owned(), said, done: false, seq: None, instance: None };
    desk.hear(word, number, NOW).1
}

const ASKS: &str =
    r#"{"task":{"id":"theirs","contextId":"c","status":{"state":"TASK_STATE_INPUT_REQUIRED"}}}"#;
const DONE: &str = r#"{"task":{"id":"theirs","contextId":"c","status":{"state":"TASK_STATE_COMPLETED"}}}"#;

#[test]
fn a_task_is_its_owners_and_continues_until_it_ends() {
    let desk = desk(Settings::default());
    let (_, call) = new(send(&desk, "u", &json!({"messageId": "1"})));
    assert_eq!(reply(&desk, &call, 1, ASKS), Heard::Taken(true));
    assert!(desk.find("u", Some("a"), "theirs").is_ok());
    assert_eq!(desk.find("other", None, "theirs").unwrap_err(), Fault::no_task());
    assert_eq!(desk.find("u", Some("b"), "theirs").unwrap_err(), Fault::no_task());
    let next = json!({"messageId": "2", "taskId": "theirs"});
    assert_eq!(send(&desk, "other", &next).err(), Some(Fault::no_task()));
    let elsewhere = json!({"messageId": "2", "taskId": "theirs", "contextId": "x"});
    assert_eq!(send(&desk, "u", &elsewhere).err().map(|fault| fault.wrong), Some(Wrong::Params));
    let (found, call) = new(send(&desk, "u", &next));
    assert_eq!((found.record.id(), found.record.sent.len()), ("theirs", 2));
    assert_eq!(reply(&desk, &call, 2, DONE), Heard::Taken(true));
    let after = json!({"messageId": "3", "taskId": "theirs"});
    assert_eq!(send(&desk, "u", &after).err().map(|fault| fault.wrong), Some(Wrong::Unsupported));
    assert_eq!(reply(&desk, &call, 3, DONE), Heard::Late);
    assert_eq!(reply(&desk, "guessed", 4, DONE), Heard::Late);
}

#[test]
fn a_message_sent_again_leads_to_the_same_task() {
    let desk = desk(Settings::default());
    let message = json!({"messageId": "1", "parts": [{"text": "x"}]});
    let (found, _) = new(send(&desk, "u", &message));
    assert!(matches!(send(&desk, "u", &message), Ok(Opened::Again(again)) if again.key == found.key));
    assert_ne!(new(send(&desk, "other", &message)).0.key, found.key);
    assert_ne!(new(send(&desk, "u", &json!({"messageId": "1", "parts": [{"text": "y"}]}))).0.key, found.key);
}

#[test]
fn a_restart_finds_every_task_and_hears_its_agent_on() {
    let desk = desk(Settings::default());
    let (found, call) = new(send(&desk, "u", &json!({"messageId": "1"})));
    reply(&desk, &call, 1, ASKS);
    let kept = desk.keep(&found.key).unwrap();
    let again = self::desk(Settings::default());
    again.load(&found.key, &kept.json, NOW).unwrap();
    assert!(matches!(send(&again, "u", &json!({"messageId": "1"})), Ok(Opened::Again(_))));
    assert_eq!(reply(&again, &call, 1, DONE), Heard::Taken(true));
    assert_eq!(again.find("u", None, "theirs").unwrap().record.state(), State::Completed);
}

#[test]
fn a_request_that_comes_again_is_new_until_it_was_answered() {
    let desk = desk(Settings::default());
    let (_, first) = new(send(&desk, "u", &json!({"messageId": "1"})));
    assert_eq!(desk.stands(&first), Stands::New);
    reply(&desk, &first, 1, ASKS);
    // a message that continues the task is a request of its own
    let (found, second) = new(send(&desk, "u", &json!({"messageId": "2", "taskId": "theirs"})));
    assert_eq!(
        (desk.stands(&first), desk.stands(&second)),
        (Stands::Begun("theirs".to_owned()), Stands::New)
    );
    reply(&desk, &second, 2, &ASKS.replace("INPUT_REQUIRED", "WORKING"));
    let kept = desk.keep(&found.key).unwrap();
    let again = self::desk(Settings::default());
    again.load(&found.key, &kept.json, NOW).unwrap();
    assert_eq!(again.stands(&second), Stands::Begun("theirs".to_owned()));
    again.close(&found.key, State::Canceled, NOW);
    assert_eq!((again.stands(&second), again.stands("unknown")), (Stands::Over, Stands::New));
}

#[test]
fn limits_hold_per_user_and_agent() {
    let limits = Settings { tasks_per_user_max: 2, tasks_per_agent_max: 3, ..Settings::default() };
    let desk = desk(limits);
    let send = |owner: &str, id: u32| send(&desk, owner, &json!({"messageId": id.to_string()}));
    new(send("u", 1));
    let (_, call) = new(send("u", 2));
    assert!(send("u", 3).err().unwrap().text.contains("of this user"));
    new(send("v", 1));
    assert!(send("v", 2).err().unwrap().text.contains("of this agent"));
    reply(&desk, &call, 1, DONE);
    new(send("u", 3));
}

#[test]
fn silent_agents_fail_and_old_tasks_go() {
    let second = Duration::from_secs(1);
    let desk =
        desk(Settings { silence: second, pending: 3 * second, keep: 5 * second, ..Settings::default() });
    let (begun, call) = new(send(&desk, "u", &json!({"messageId": "1"})));
    let (waiting, _) = new(send(&desk, "u", &json!({"messageId": "2"})));
    reply(&desk, &call, 1, &ASKS.replace("INPUT_REQUIRED", "WORKING"));
    let state = |key: &str| desk.look(key).map(|found| found.record.state());
    assert_eq!(desk.sweep(NOW + 1000), [""; 0]);
    assert_eq!(desk.sweep(NOW + 2000), std::slice::from_ref(&begun.key));
    assert_eq!((state(&begun.key), state(&waiting.key)), (Some(State::Failed), Some(State::Submitted)));
    assert_eq!(desk.sweep(NOW + 4000), std::slice::from_ref(&waiting.key));
    assert_eq!(desk.sweep(NOW + 8000), std::slice::from_ref(&begun.key));
    assert_eq!((state(&begun.key), state(&waiting.key)), (None, Some(State::Failed)));
}

fn large_message(id: u32, bytes: usize) -> Value {
    json!({"messageId": id.to_string(), "parts": [{"text": "x".repeat(bytes)}]})
}

#[test]
fn a_full_byte_budget_evicts_ended_tasks_and_never_open_ones() {
    let desk = desk(Settings { tasks_bytes_max: 250_000, ..Settings::default() });
    let open = |id, now_ms| {
        let message = &large_message(id, 100_000);
        desk.open(&Opening { agent: "a", owner: "u", message, stream: false, exposed: false, now_ms })
    };
    let ((first, _), (second, call)) = (new(open(1, NOW)), new(open(2, NOW)));
    assert!(open(3, NOW + 5000).err().unwrap().text.ends_with("of 250000 bytes (tasks_bytes_max)"));
    reply(&desk, &call, 1, DONE);
    assert!(open(3, NOW).is_err(), "the client has not collected the result yet");
    new(open(3, NOW + 1000));
    assert_eq!((desk.has(&first.key), desk.has(&second.key)), (true, false));
    assert_eq!(desk.sweep(NOW + 1000), [second.key], "the stored record is deleted");
}

#[test]
fn stored_tasks_beyond_the_byte_budget_load_and_finish() {
    let before = desk(Settings::default());
    let (found, call) = new(send(&before, "u", &large_message(1, 100_000)));
    let after = desk(Settings { tasks_bytes_max: 10_000, ..Settings::default() });
    after.load(&found.key, &before.keep(&found.key).unwrap().json, NOW).unwrap();
    assert!(send(&after, "u", &large_message(2, 1)).is_err());
    reply(&after, &call, 1, ASKS);
    reply(&after, &call, 2, DONE);
    assert_eq!(after.look(&found.key).unwrap().record.state(), State::Completed);
}

#[test]
fn endless_agent_output_fails_its_task() {
    let desk = desk(Settings { tasks_bytes_max: 250_000, ..Settings::default() });
    let (found, call) = new(send(&desk, "u", &large_message(1, 1)));
    let status = json!({"state": "TASK_STATE_WORKING", "message": large_message(2, 100_000)});
    let update = json!({"statusUpdate": {"status": status}}).to_string();
    let heard = [1, 2, 3, 4].map(|number| reply(&desk, &call, number, &update));
    assert_eq!(heard, [Heard::Taken(false), Heard::Taken(false), Heard::Taken(true), Heard::Late]);
    assert_eq!(desk.look(&found.key).unwrap().record.state(), State::Failed);
}
