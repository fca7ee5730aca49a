//! The column of the access table for requests that wait while their login ends.

use std::thread;

use framegate_adaptor_api::broker::Revocation;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::clients::{Client, OPEN_STREAM, Outcome};
use super::fixture::{Fixture, all_access, jwt};
use super::table::{NO_RESPONSE, Row, Waiting, rows};
use super::topics::{browser_scopes, topic_scopes};

/// How long the rows have to start waiting. A slow machine may miss the first time, and gets the second.
const START_TIMES_S: [f64; 2] = [1.5, 8.0];

/// Returns the rows that wait, each with the name of a new, empty queue.
fn prepare(fixture: &Fixture, owner: &str) -> Vec<(Row, String)> {
    let mesh = |route, body| fixture.gateway.http_on("eventmesh-http").token(owner).ok(route, &body);
    mesh("POST /events/lite/create?topic=alice&lite=l", Value::Null);
    // Without a URL, nothing answers the agent's requests.
    fixture.gateway.http().token(owner).put("/a2a/agents/alice/card", json!({"name": "alice"}));
    let mut client = fixture.messagex(owner);
    let mut prepared = Vec::new();
    for row in rows().into_iter().filter(|row| row.waiting == Waiting::Waits) {
        let queue = format!("alice.{}", prepared.len());
        client.declare(&queue);
        fixture.gateway.admin().token("root").post("/topics", json!({"name": format!("{queue}.topic")}));
        if row.transport.starts_with("eventmesh-") {
            mesh(
                "POST /events/subscribe",
                json!({"clientId": queue, "topic": "alice.quiet", "mode": "BROADCAST"}),
            );
        }
        prepared.push((row, queue));
    }
    prepared
}

/// Sends all rows at once, calls `revoke`, and returns the rows that did not end with `reason`.
fn failures(
    fixture: &Fixture,
    rows: &[(Row, String)],
    token: impl Fn(&Row, &str) -> String,
    revoke: impl FnOnce(),
    reason: Revocation,
) -> Vec<String> {
    thread::scope(|scope| {
        let requests = rows.iter().map(|(row, queue)| {
            let token = token(row, queue);
            scope.spawn(move || {
                let outcome = row.try_send(&Client { stays: true, ..Client::new(fixture, &token) }, queue);
                let (Ok(text) | Err(text)) = &outcome;
                // Two WebSockets have the reason only in their close frame.
                let has_reason = text.contains(&reason.to_string()) || text.ends_with("closed with 1008");
                (!has_reason || text.contains("refused for user")).then(|| row.failure(&outcome))
            })
        });
        let requests: Vec<_> = requests.collect();
        revoke();
        requests.into_iter().filter_map(|request| request.join().expect("no panic")).collect()
    })
}

fn assert_no_failures(attempt: impl Fn(f64) -> Vec<String>) {
    let mut failures = Vec::new();
    for start_s in START_TIMES_S {
        failures = attempt(start_s);
        if failures.is_empty() {
            return;
        }
    }
    panic!("{}", failures.join("\n"));
}

#[test]
fn every_waiting_request_ends_when_its_token_expires() {
    let everything = all_access("vhost", "/");
    assert_no_failures(|start_s| {
        let owner = jwt("alice", &everything, 3600.0);
        let fixture = Fixture::populated_by(&owner);
        let token = |row: &Row, queue: &str| match row.topic_scopes[..] {
            [] => jwt("alice", &everything, start_s),
            _ => jwt("alice", &topic_scopes(row, &format!("{queue}.topic")), start_s),
        };
        failures(&fixture, &prepare(&fixture, &owner), token, || {}, Revocation::Expired)
    });
}

#[test]
fn a_browser_scope_subscribes_on_every_protocol_until_it_expires() {
    assert_no_failures(|start_s| {
        let fixture = Fixture::populated_by("root");
        let mut rows = prepare(&fixture, "root");
        rows.retain(|(row, _)| !row.topic_scopes.is_empty() && !row.is_for_services);
        let token =
            |row: &Row, queue: &str| jwt("ann", &browser_scopes(row, &format!("{queue}.topic")), start_s);
        failures(&fixture, &rows, token, || {}, Revocation::Expired)
    });
}

#[test]
fn every_waiting_request_ends_when_its_user_is_deleted() {
    assert_no_failures(|start_s| {
        let fixture = Fixture::populated_by("root");
        let revoke = || {
            // No API shows that a request is waiting, so a stream that expires marks the time.
            let token = jwt("clock", "read:topic:clock", start_s);
            fixture.gateway.http().token(&token).fetch("/v1/sse?topic=clock");
            let config = Fixture::options(Some("root")).config;
            std::fs::write(fixture.gateway.home().join("framegate.toml"), config)
                .expect("a configuration file");
            fixture.gateway.signal(Signal::SIGHUP);
        };
        failures(&fixture, &prepare(&fixture, "root"), |_, _| "root".to_owned(), revoke, Revocation::Deleted)
    });
}

#[test]
fn every_waiting_request_ends_when_its_jwt_is_revoked() {
    assert_no_failures(|start_s| {
        let owner = jwt("alice", &all_access("vhost", "/"), 3600.0);
        let fixture = Fixture::populated_by(&owner);
        let revoke = || {
            let token = jwt("clock", "read:topic:clock", start_s);
            fixture.gateway.http().token(&token).fetch("/v1/sse?topic=clock");
            assert_eq!(
                fixture
                    .gateway
                    .http()
                    .token("root")
                    .open("POST /v1/users/jwt:alice/revoke", &Value::Null)
                    .status,
                204
            );
        };
        failures(&fixture, &prepare(&fixture, &owner), |_, _| owner.clone(), revoke, Revocation::TokenRevoked)
    });
}

#[test]
fn every_download_is_aborted_when_its_token_is_deleted() {
    let fixture = Fixture::empty();
    fixture.messagex("root").declare("q");
    // More than the sockets and the server buffer.
    for _ in 0..32 {
        fixture.gateway.http().token("root").post("/v1/queues/q/events", json!("x".repeat(900_000)));
    }
    let mut downloads = rows();
    downloads.retain(|row| row.waiting == Waiting::Download);
    assert!(!downloads.is_empty());
    for row in downloads {
        let admin = |route, body| fixture.gateway.http().token("root").ok(route, &body);
        let created = admin("POST /admin/v1/tokens", json!({"name": "t", "tags": ["administrator"]}));
        let route = row.name.replace("/shards/9/", "/shards/0/");
        let download = fixture
            .gateway
            .http_on(row.transport)
            .token(created["token"].as_str().expect("a token"))
            .open(&route, &row.fields);
        assert_eq!(download.status, 200, "{route}");
        admin("DELETE /admin/v1/tokens/t", Value::Null);
        assert!(download.finish().is_err(), "{route} was completed");
    }
}

/// Sends a row with each name for a long wait. Our own interfaces refuse a name that they do not take, so the row is
/// repeated without that name.
fn send_with_waits(row: &mut Row, client: &Client<'_>, queue: &str) -> Outcome {
    let route = row.name;
    let fields = row.fields.clone();
    let mut waits: Vec<(&str, &str, u32)> = Vec::new();
    // MessageX has no waits.
    if row.transport != "stomp" && !row.transport.starts_with("messagex") {
        waits.extend([("member", "timeout", 60_000), ("member", "timeoutMs", 60_000)]);
    }
    if route.contains(" /") && !route.contains("timeout") {
        let parameters = [("wait", 60), ("timeout", 60_000), ("timeoutMs", 60_000)];
        waits.extend(parameters.map(|(name, value)| ("query parameter", name, value)));
    }
    loop {
        let mut name = route.to_owned();
        row.fields = fields.clone();
        for (kind, wait, value) in &waits {
            if *kind != "member" {
                let separator = if name.contains('?') { '&' } else { '?' };
                name = format!("{name}{separator}{wait}={value}");
            } else if let Some(fields) = row.fields.as_object_mut() {
                fields.insert((*wait).to_owned(), json!(value));
            }
        }
        row.name = name.leak();
        let outcome = row.try_send(client, queue);
        let (Ok(text) | Err(text)) = &outcome;
        let Some(refused) =
            waits.iter().position(|(kind, wait, _)| text.contains(&format!("unknown {kind} '{wait}'")))
        else {
            return outcome;
        };
        waits.remove(refused);
    }
}

/// Finds a row that waits but is not marked so, by asking for a longer wait than the clients' read timeout.
#[test]
fn every_other_row_is_answered_at_once() {
    let fixture = Fixture::populated_by("root");
    let client = Client::new(&fixture, "root");
    let mut queues = fixture.messagex("root");
    let mut failures = Vec::new();
    for (index, mut row) in rows().into_iter().filter(|row| row.waiting == Waiting::AtOnce).enumerate() {
        // Not durable, so that declaring it costs no sync.
        let queue = format!("alice.{index}");
        if format!("{} {}", row.name, row.fields).contains("$queue") {
            // An earlier row may have closed the connection or lowered a limit.
            if queues.try_send("PING", json!({})).and_then(|id| queues.try_response(&id)).is_err() {
                queues = fixture.messagex("root");
            }
            drop(queues.call("QUEUE_DECLARE", json!({"name": queue, "durable": false})));
        }
        let outcome = send_with_waits(&mut row, &client, &queue);
        let (Ok(text) | Err(text)) = &outcome;
        if text == NO_RESPONSE || text.contains(OPEN_STREAM) {
            failures.push(row.failure(&outcome));
        }
    }
    assert!(failures.is_empty(), "mark these rows as waiting:\n{}", failures.join("\n"));
}
