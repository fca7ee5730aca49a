//! Tests of how agent replies change a task.

use std::task::{Context, Poll, Waker};

use super::super::event::Event;
use super::super::event_log::{EventReader, LogItem};
use super::super::record::{Call, SentMessage};
use super::*;

const NOW: Now = Now::at(1_767_225_600_000);

fn task(stream: bool) -> Task {
    let mut record = TaskRecord::new("k".to_owned(), "a", "u", "t", "c", NOW);
    let sent = SentMessage { message_id: "m".to_owned(), content: 0, at_ms: NOW.steady_ms, from: 0 };
    let call = Call { id: "call".to_owned(), stream, seq: None, replied: false };
    record.send(json!({"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "hi"}]}), call, sent);
    Task::new(record, MergeState::default(), NOW)
}

fn reply(data: &str) -> AgentReply {
    let content = ReplyContent::parse(None, &Bytes::copy_from_slice(data.as_bytes()));
    AgentReply { call: "call".to_owned(), content, done: false, seq: None, instance: None }
}

fn apply(task: &mut Task, data: &str) -> ReplyOutcome {
    task.apply_reply(reply(data), |_| false, NOW)
}

fn events(task: &Task) -> Vec<Arc<Event>> {
    let mut reader = EventReader::new(&task.log, 0);
    std::iter::from_fn(|| match reader.poll_next(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(LogItem::Event(event)) => Some(event),
        Poll::Ready(LogItem::Lagged) => panic!("the reader lagged"),
        Poll::Pending => None,
    })
    .collect()
}

fn results(task: &Task) -> Vec<Value> {
    let raw = |event: &Arc<Event>| event.result(Version::V1);
    events(task).iter().filter_map(raw).map(|raw| serde_json::from_slice(&raw).unwrap()).collect()
}

#[test]
fn preserves_the_agents_encoding_and_ids() {
    let mut task = task(false);
    let result = r#"{"task": {"id":"theirs", "contextId":"c2","status":{"state":"TASK_STATE_COMPLETED"}, "metadata": {"n":1.50}}}"#;
    let response = format!(r#"{{"jsonrpc":"2.0","id":1,"result":{result}}}"#);
    assert_eq!(apply(&mut task, &response), ReplyOutcome::Checkpoint);
    assert_eq!((task.record.id(), task.record.context()), ("theirs", "c2"));
    let events = events(&task);
    assert_eq!(events[0].result(Version::V1).unwrap(), result);
    assert_eq!((events[0].resolution, events[0].last), (Resolution::Event, true));
    // The client's message stays in the history, and a second response is ignored.
    assert_eq!(task.record.task["history"][0]["messageId"], "m");
    assert_eq!(apply(&mut task, &response), ReplyOutcome::Late);
}

#[test]
fn translates_the_agents_id_once_the_client_knows_another() {
    let mut task = task(true);
    task.record.exposed = true;
    assert_eq!(
        apply(&mut task, r#"{"task":{"id":"x","contextId":"y","status":{"state":"TASK_STATE_WORKING"}}}"#),
        ReplyOutcome::Applied
    );
    let done = r#"{"statusUpdate":{"taskId":"x","contextId":"y","status":{"state":"TASK_STATE_COMPLETED"}}}"#;
    assert_eq!(apply(&mut task, done), ReplyOutcome::Checkpoint);
    let results = results(&task);
    assert_eq!(
        (&results[0]["task"]["id"], &results[1]["statusUpdate"]["contextId"]),
        (&json!("t"), &json!("c"))
    );
    assert_eq!(task.record.remote, Some(RemoteIds { task: "x".to_owned(), context: Some("y".to_owned()) }));
}

#[test]
fn rejects_replies_for_another_task_or_request() {
    let mut task = task(true);
    let working =
        r#"{"statusUpdate":{"taskId":"t","contextId":"c","status":{"state":"TASK_STATE_WORKING"}}}"#;
    apply(&mut task, working);
    assert_eq!(apply(&mut task, &working.replace("\"t\"", "\"other\"")), ReplyOutcome::Forged);
    let unknown = AgentReply { call: "guess".to_owned(), ..reply(working) };
    assert_eq!(task.apply_reply(unknown, |_| false, NOW), ReplyOutcome::Late);
    let numbered = |seq| AgentReply { seq: Some(seq), ..reply(working) };
    assert_eq!(task.apply_reply(numbered(1), |_| false, NOW), ReplyOutcome::Applied);
    assert_eq!(task.apply_reply(numbered(1), |_| false, NOW), ReplyOutcome::Repeated);
    assert_eq!(task.apply_reply(numbered(2), |_| false, NOW), ReplyOutcome::Applied);
}

#[test]
fn plain_text_becomes_a_message_or_an_artifact_stream() {
    let mut unary = task(false);
    assert_eq!(apply(&mut unary, "hello"), ReplyOutcome::Checkpoint);
    assert_eq!(results(&unary)[0]["message"]["parts"][0]["text"], "hello");
    let mut streaming = task(true);
    for chunk in ["hel", "lo"] {
        assert_eq!(apply(&mut streaming, chunk), ReplyOutcome::Applied);
    }
    assert_eq!(
        streaming.apply_reply(AgentReply { done: true, ..reply("") }, |_| false, NOW),
        ReplyOutcome::Checkpoint
    );
    let results = results(&streaming);
    assert_eq!(results[0]["task"]["status"]["state"], "TASK_STATE_SUBMITTED");
    assert_eq!(
        (&results[1]["artifactUpdate"]["append"], &results[2]["artifactUpdate"]["append"]),
        (&json!(false), &json!(true))
    );
    assert_eq!(results[3]["statusUpdate"]["status"]["state"], "TASK_STATE_COMPLETED");
    let parts = streaming.record.task["artifacts"][0]["parts"].as_array().unwrap();
    assert_eq!(parts.iter().map(|part| part["text"].as_str().unwrap()).collect::<String>(), "hello");
}

#[test]
fn message_completes_an_exposed_task() {
    let mut task = task(false);
    task.record.exposed = true;
    assert_eq!(apply(&mut task, "hello"), ReplyOutcome::Checkpoint);
    assert_eq!((task.record.state(), &task.record.answer), (State::Completed, &None));
    assert_eq!(task.record.task["status"]["message"]["parts"][0]["text"], "hello");
}

#[test]
fn error_removes_the_task_unless_it_is_exposed() {
    let error = r#"{"jsonrpc":"2.0","id":1,"error":{"code":-32602,"message":"no"}}"#;
    let mut hidden = task(false);
    assert_eq!(apply(&mut hidden, error), ReplyOutcome::Rejected);
    assert!(
        matches!(&events(&hidden)[0].body, EventBody::Error(raw) if raw == r#"{"code":-32602,"message":"no"}"#)
    );
    let mut exposed = task(false);
    exposed.record.exposed = true;
    assert_eq!(apply(&mut exposed, error), ReplyOutcome::Checkpoint);
    assert_eq!(exposed.record.state(), State::Failed);
    let mut invalid = task(false);
    assert_eq!(apply(&mut invalid, r#"{"jsonrpc":"2.0","id":1,"result":7}"#), ReplyOutcome::Rejected);
}

#[test]
fn last_reply_to_a_request_leaves_the_task_open() {
    let mut task = task(true);
    apply(&mut task, r#"{"task":{"id":"t","contextId":"c","status":{"state":"TASK_STATE_WORKING"}}}"#);
    assert_eq!(
        task.apply_reply(AgentReply { done: true, ..reply("") }, |_| false, NOW),
        ReplyOutcome::Checkpoint
    );
    let events = events(&task);
    assert!(events[1].last && events[1].body == EventBody::End);
    assert!(!task.record.has_ended());
}

#[test]
fn extra_members_next_to_the_event_are_ignored() {
    let mut task = task(true);
    let update = r#"{"trace":1,"task":null,"statusUpdate":{"status":{"state":"TASK_STATE_COMPLETED"}}}"#;
    assert_eq!(apply(&mut task, update), ReplyOutcome::Checkpoint);
    assert_eq!((task.record.id(), task.record.state()), ("t", State::Completed));
}
