//! The rows of the access table that a browser can send, with a login cookie or without any credentials.

use super::clients::Client;
use super::fixture::{Fixture, jwt};
use super::table::{NO_RESPONSE, Row, check_outcomes, check_rows, rows};
use super::topics::topic_scopes;

const LISTED: (&str, &str) = ("Origin", "https://app.example");

fn is_v1(row: &Row) -> bool {
    row.transport == "cloudevents-ws" || (row.transport == "http" && row.name.contains(" /v1/"))
}

/// Whether the row is an HTTP request or a WebSocket message that needs a login.
fn needs_login(row: &Row) -> bool {
    let is_http = row.name.contains(" /") || row.transport.ends_with("-ws") || row.transport == "a2a-rpc";
    is_http && !row.expected.starts_with("public")
}

/// Whether the row only reads a topic. Adding a webhook needs the same scope, but creates something.
fn is_read(row: &Row) -> bool {
    is_v1(row) && row.topic_scopes == ["read"] && !row.name.starts_with("POST")
}

/// Whether an anonymous reader may use the row. Presence events would show it the names of users.
fn is_anonymous_read(row: &Row) -> bool {
    is_read(row) && !format!("{} {}", row.name, row.fields).contains("$presence")
}

/// A client whose only credentials are in `headers`.
fn page<'a>(fixture: &'a Fixture, headers: &'a [(&'a str, &'a str)]) -> Client<'a> {
    Client { headers: Some(headers), ..Client::new(fixture, "nobody") }
}

fn assert_succeeds(client: &Client<'_>, row: &Row) {
    let outcome = row.try_send(client, "alice.queue");
    assert!(outcome.is_ok(), "{}", row.failure(&outcome));
}

#[test]
fn a_cookie_has_the_rights_of_its_token_only_on_v1_and_from_a_trusted_page() {
    let config = "[http]\nlogin_cookie = 'login'\nallowed_origins = ['https://app.example']\n";
    let fixture = &Fixture::populated_with("alice", config);
    let root = ("Cookie", "login=root");
    let foreign = [root, ("Origin", "https://other.example")];
    check_rows(&page(fixture, &foreign), "alice.queue", needs_login, |_, outcome| outcome.is_err());
    for trusted in [LISTED, ("Sec-Fetch-Site", "same-origin")] {
        let is_elsewhere = |row: &Row| needs_login(row) && !is_v1(row);
        check_rows(&page(fixture, &[root, trusted]), "alice.queue", is_elsewhere, |_, outcome| {
            outcome.is_err()
        });
    }

    let bob = [("Cookie", "login=bob"), LISTED];
    check_outcomes(&Client { user: "bob", ..page(fixture, &bob) }, is_v1);
    for row in rows().iter().filter(|row| is_read(row)) {
        let cookie = format!("login={}", jwt("ann", &topic_scopes(row, "alice.topic"), 3600.0));
        assert_succeeds(&page(fixture, &[("Cookie", &cookie), LISTED]), row);
    }
}

#[test]
fn an_anonymous_reader_only_reads_public_topics() {
    // The pattern also matches the names of alice's queues, exchanges and jobs.
    let fixture = &Fixture::populated_with("alice", "[auth]\nanonymous_read = ['alice.*']\n");
    let client = page(fixture, &[]);
    // Joining a group that exists needs only `read` of a user who has logged in.
    fixture.gateway.http().token("alice").get("/v1/topics/alice.topic/events?group=g&wait=0");
    let touches_nothing =
        |row: &Row| is_v1(row) && (matches!(row.name, "ping" | "pong") || row.name.starts_with("HEAD"));
    let is_other = |row: &Row| needs_login(row) && !is_anonymous_read(row) && !touches_nothing(row);
    check_rows(&client, "alice.queue", is_other, |row, outcome| {
        outcome
            .as_ref()
            .is_err_and(|error| !row.name.contains(" /v1/") || !is_v1(row) || error.contains("HTTP 401"))
    });

    let reads: Vec<Row> = rows().into_iter().filter(is_anonymous_read).collect();
    assert!(reads.len() >= 12);
    for mut row in reads {
        assert_succeeds(&client, &row);
        row.name = row.name.replace("alice.topic", "private").leak();
        row.fields["topic"] = "private".into();
        let outcome = row.try_send(&client, "");
        let is_unauthorized = |error: &String| error != NO_RESPONSE && error.contains("401");
        assert!(outcome.as_ref().is_err_and(is_unauthorized), "{}", row.failure(&outcome));
    }
}
