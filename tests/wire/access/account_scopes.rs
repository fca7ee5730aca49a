//! The access table for users and tokens that have scopes, which must mean what they mean in a JWT.

use super::clients::Client;
use super::fixture::{Fixture, scopes_of};
use super::table::{Row, Waiting, check_outcomes, is_refused, rows};
use super::topics::{browser_scopes, topic_scopes};

/// Defines a user and a token, whose name is also the password and the token.
fn account(name: &str, scopes: &str) -> String {
    let scopes = Vec::from_iter(scopes.split_whitespace());
    [("users", "password"), ("tokens", "token")]
        .map(|(table, secret)| {
            format!("[[auth.{table}]]\nname = '{name}'\n{secret} = '{name}'\nscopes = {scopes:?}\n")
        })
        .concat()
}

/// Sends each selected row as an account of its own, and checks whether it succeeds or is refused.
fn check_topic_rows(
    select: impl Fn(&Row) -> bool,
    scopes: impl Fn(&Row) -> String,
    is_allowed: impl Fn(&Row) -> bool,
) {
    let rows = Vec::from_iter(rows().into_iter().filter(|row| !row.topic_scopes.is_empty() && select(row)));
    assert!(rows.len() > 20, "only {} rows are selected", rows.len());
    // Rows with the same scopes share an account, and so its objects.
    let scopes = Vec::from_iter(rows.iter().map(scopes));
    let name = |own: &String| format!("ann{}", scopes.iter().position(|it| it == own).expect("listed"));
    let distinct = std::collections::BTreeSet::from_iter(&scopes);
    let config = String::from_iter(distinct.into_iter().map(|own| account(&name(own), own)));

    let fixture = Fixture::populated_with("alice", &config);
    fixture.messagex("bob").declare("bob.q");
    let mut failures = Vec::new();
    for (row, own) in rows.iter().zip(&scopes) {
        let outcome = row.try_send(&Client::new(&fixture, &name(own)), "alice.queue");
        let is_expected = if is_allowed(row) { outcome.is_ok() } else { is_refused(&outcome) };
        if !is_expected {
            failures.push(row.failure(&outcome));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn account_cannot_access_what_its_scopes_do_not_cover() {
    let fixture = Fixture::populated_with("alice", &account("sam", &scopes_of("bob")));
    check_outcomes(&Client::new(&fixture, "sam"), |_| true);
}

#[test]
fn topic_scope_of_an_account_covers_its_topic_on_every_protocol() {
    check_topic_rows(|row| row.waiting == Waiting::AtOnce, |row| topic_scopes(row, "alice.topic"), |_| true);
}

#[test]
fn browser_scopes_of_an_account_allow_no_groups_webhooks_or_queues_on_any_protocol() {
    check_topic_rows(
        |row| row.is_for_services || row.waiting == Waiting::AtOnce,
        |row| browser_scopes(row, "alice.topic"),
        |row| !row.is_for_services,
    );
}
