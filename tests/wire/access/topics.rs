//! The columns of the access table for topic permissions and for topic scopes.

use super::clients::Client;
use super::fixture::{EVENT, Fixture, all_access, jwt};
use super::table::{NO_RESPONSE, Row, Waiting, check_rows, is_refused, rows};

/// Returns the scopes that a row's column names, and those for the queues that it may bind.
pub(super) fn topic_scopes(row: &Row, topic: &str) -> String {
    let scopes = row.topic_scopes.iter().map(|access| format!("{access}:topic:{topic} "));
    // An EventMesh subscription creates a group that has a dead-letter topic.
    let is_shared = row.name == "SUBSCRIBE_REQUEST" && row.topic_scopes.len() > 1;
    let creates_group =
        is_shared || row.transport == "eventmesh-ws" || row.name.contains("/events/subscribe");
    let dead_letters = creates_group.then(|| format!("write:topic:{topic}_DLQ "));
    scopes.chain(dead_letters).chain([all_access("queue", "bob.*")]).collect()
}

/// Like `topic_scopes`, with browser scopes. Only a row that names one of bob's queues gets the scopes for those.
pub(super) fn browser_scopes(row: &Row, topic: &str) -> String {
    if row.topic_scopes == ["configure"] {
        return format!("subscribe:topic:{topic} publish:topic:{topic}");
    }
    let scopes = topic_scopes(row, topic)
        .replace("read:topic:", "subscribe:topic:")
        .replace("write:topic:", "publish:topic:");
    if row.fields.to_string().contains("bob.") {
        scopes
    } else {
        scopes.replace(&all_access("queue", "bob.*"), "")
    }
}

#[test]
fn topic_permission_holds_on_every_command_and_route() {
    let fixture = Fixture::populated();
    fixture.messagex("bob").declare("bob.q");
    let client = Client::new(&fixture, "tina");
    check_rows(&client, "alice.queue", |row| row.needs_topic_permission, |_, outcome| is_refused(outcome));

    let mut others = rows();
    others.retain(|row| !row.needs_topic_permission && row.waiting == Waiting::AtOnce);
    // She may delete the topic, after which no row could show its events.
    others.sort_by_key(|row| row.name.to_lowercase().contains("delete"));
    let leaks = others.iter().filter_map(|row| {
        let outcome = row.try_send(&client, "alice.queue");
        let (Ok(text) | Err(text)) = &outcome;
        (text.contains(EVENT) || text == NO_RESPONSE).then(|| row.failure(&outcome))
    });
    let leaks: Vec<_> = leaks.collect();
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
}

/// `waiting.rs` does the same for the rows that wait.
#[test]
fn topic_scope_covers_its_topic_on_every_protocol() {
    let fixture = Fixture::populated();
    fixture.messagex("bob").declare("bob.q");
    let mut failures = Vec::new();
    for row in rows().iter().filter(|row| !row.topic_scopes.is_empty() && row.waiting == Waiting::AtOnce) {
        let token = jwt("ann", &topic_scopes(row, "alice.topic"), 3600.0);
        let outcome = row.try_send(&Client::new(&fixture, &token), "alice.queue");
        if outcome.is_err() {
            failures.push(row.failure(&outcome));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// `waiting.rs` sends the allowed rows that wait.
#[test]
fn browser_scopes_allow_no_groups_webhooks_or_queues_on_any_protocol() {
    let fixture = Fixture::populated();
    fixture.messagex("bob").declare("bob.q");
    let is_answered = |row: &Row| row.is_for_services || row.waiting == Waiting::AtOnce;
    let mut failures = Vec::new();
    for row in rows().iter().filter(|row| !row.topic_scopes.is_empty() && is_answered(row)) {
        let token = jwt("ann", &browser_scopes(row, "alice.topic"), 3600.0);
        let outcome = row.try_send(&Client::new(&fixture, &token), "alice.queue");
        let is_expected = if row.is_for_services { is_refused(&outcome) } else { outcome.is_ok() };
        if !is_expected {
            failures.push(row.failure(&outcome));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn no_command_or_route_shows_a_browser_the_name_of_a_group() {
    let fixture = Fixture::populated();
    let member = fixture
        .gateway
        .http()
        .token("alice")
        .open("GET /v1/sse?topic=alice.topic&group=archivist&ack=auto", &serde_json::Value::Null);
    assert_eq!(member.status, 200);
    let token = jwt("ann", "subscribe:topic:# publish:topic:#", 3600.0);
    for row in rows().iter().filter(|row| row.waiting == Waiting::AtOnce) {
        let outcome = row.try_send(&Client::new(&fixture, &token), "alice.queue");
        let (Ok(text) | Err(text)) = &outcome;
        assert!(!text.contains("archivist"), "{}", row.failure(&outcome));
    }
}
