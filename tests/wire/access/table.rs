//! Tries every command and route of `table.txt` on objects that the caller must not access.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use serde_json::Value;

use super::clients::{Client, Outcome};
use super::fixture::{Fixture, INTERNAL_QUEUES, jwt, scopes_of};

/// Read at run time, so that editing the table needs no rebuild.
static TABLE: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/wire/access/table.txt"))
        .expect("the access table")
});

pub(super) const NO_RESPONSE: &str = "no response";

/// One command or route of the table.
pub(super) struct Row {
    pub(super) transport: &'static str,
    pub(super) name: &'static str,
    /// The first column of the heading, which names the expected outcome, such as `refused` or `public`.
    pub(super) expected: &'static str,
    /// Whether a topic permission that excludes alice's topics refuses the row.
    pub(super) needs_topic_permission: bool,
    /// The kinds of access to `alice.topic` that the row needs, if it publishes or subscribes to it.
    pub(super) topic_scopes: Vec<&'static str>,
    /// Whether browser scopes are not enough in place of `topic_scopes`.
    pub(super) is_for_services: bool,
    pub(super) waiting: Waiting,
    /// The request's JSON fields, which may contain placeholders such as `$queue`.
    pub(super) fields: Value,
}

/// How long the server takes to answer a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiting {
    AtOnce,
    Waits,
    Download,
}

/// Returns the rows of the protocols whose clients log in. `pusher.rs` and `socket.rs` send the others.
pub(super) fn rows() -> Vec<Row> {
    all_rows()
        .into_iter()
        .filter(|row| row.transport != "pusher" && !row.transport.starts_with("socket"))
        .collect()
}

/// Parses the table. A line in square brackets selects the transport, and one that ends in a colon the
/// columns of the rows below it. Other lines are `names = fields`, where the name `*` sets the default fields.
pub(super) fn all_rows() -> Vec<Row> {
    let mut transport = "";
    let mut heading = "";
    let mut defaults = Value::Null;
    let mut rows = Vec::new();
    for line in TABLE.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix('[') {
            transport = name.trim_end_matches(']');
            heading = "";
            defaults = serde_json::json!({});
        } else if let Some(name) = line.strip_suffix(':') {
            heading = name;
        } else {
            let (names, fields) = line.split_once(" = ").unwrap_or((line, "{}"));
            let mut fields: Value = serde_json::from_str(fields).expect(line);
            if let (Some(fields), Some(defaults)) = (fields.as_object_mut(), defaults.as_object()) {
                for (name, value) in defaults {
                    fields.entry(name).or_insert_with(|| value.clone());
                }
            }
            if names == "*" {
                defaults = fields;
            } else {
                rows.extend(names.split(", ").map(|name| Row::new(transport, name, heading, fields.clone())));
            }
        }
    }
    rows
}

impl Row {
    fn new(transport: &'static str, name: &'static str, heading: &'static str, fields: Value) -> Self {
        let [expected, permission, scopes, waiting] = heading.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("[{transport}] {name} needs a heading with four columns, not {heading:?}");
        };
        let waiting = match waiting {
            "at once" => Waiting::AtOnce,
            "waits" => Waiting::Waits,
            "download" => Waiting::Download,
            other => panic!("invalid column {other:?} in {heading:?}"),
        };
        assert!(matches!(permission, "refused" | "hidden"), "invalid column {permission:?} in {heading:?}");
        let topic_scopes = scopes.split(' ').filter(|access| !matches!(*access, "-" | "service")).collect();
        let is_for_services = scopes.contains("service") || scopes.contains("configure");
        let needs_topic_permission = permission == "refused";
        Self {
            transport,
            name,
            expected,
            needs_topic_permission,
            topic_scopes,
            is_for_services,
            waiting,
            fields,
        }
    }

    /// Describes an unexpected outcome.
    pub(super) fn failure(&self, outcome: &Outcome) -> String {
        format!("[{}] {} ({}): {:.400}", self.transport, self.name, self.expected, format!("{outcome:?}"))
    }

    /// Sends the row. A panic, as after a read timeout, becomes the error [`NO_RESPONSE`].
    pub(super) fn try_send(&self, client: &Client<'_>, queue: &str) -> Outcome {
        catch_unwind(AssertUnwindSafe(|| self.send(client, queue))).unwrap_or(Err(NO_RESPONSE.to_owned()))
    }

    fn send(&self, client: &Client<'_>, queue: &str) -> Outcome {
        let expand = |text: &str, queue: &str| {
            let text = text.replace("$queue", queue).replace("$user", client.user);
            let text = text.replace("$wait", if client.stays { "60000" } else { "1" });
            // Rows that stay open run at the same time, so each has a topic of its own.
            let text =
                if client.stays { text.replace("alice.topic", &format!("{queue}.topic")) } else { text };
            client.fixture.ids.iter().fold(text, |text, (name, id)| text.replace(name, id))
        };
        let fields = serde_json::from_str(&expand(&self.fields.to_string(), queue)).expect("valid JSON");
        client.send(self.transport, &expand(self.name, &queue.replace('/', "%2F")), fields)
    }
}

pub(super) fn is_refused(outcome: &Outcome) -> bool {
    let refusals = ["refused for user", "HTTP 401", "HTTP 403", "403 Forbidden", "closed with 4403"];
    outcome.as_ref().is_err_and(|error| refusals.iter().any(|refusal| error.contains(refusal)))
}

/// Sends the selected rows, and checks their outcomes, that nothing leaked and that nothing changed.
pub(super) fn check_rows(
    client: &Client<'_>,
    queue: &str,
    select: impl Fn(&Row) -> bool,
    is_expected: impl Fn(&Row, &Outcome) -> bool,
) {
    let before = client.fixture.snapshot();
    let mut failures = Vec::new();
    for row in rows().iter().filter(|row| select(row)) {
        let outcome = row.try_send(client, queue);
        let (Ok(text) | Err(text)) = &outcome;
        if !is_expected(row, &outcome) || text == NO_RESPONSE || text.contains("classified") {
            failures.push(row.failure(&outcome));
        }
    }
    assert!(failures.is_empty(), "as {} on {queue}:\n{}", client.user, failures.join("\n"));
    assert_eq!(client.fixture.snapshot(), before);
}

#[test]
fn user_cannot_access_another_users_resources() {
    check_outcomes(&Client::new(&Fixture::populated(), "bob"), |_| true);
}

#[test]
fn jwt_cannot_access_what_its_scopes_do_not_cover() {
    check_outcomes(&Client::new(&Fixture::populated(), &jwt("bob", &scopes_of("bob"), 3600.0)), |_| true);
}

/// Checks the first column of the selected rows.
pub(super) fn check_outcomes(client: &Client<'_>, select: impl Fn(&Row) -> bool) {
    check_rows(client, "alice.queue", select, |row, outcome| match row.expected {
        "refused" | "refused on $queue" | "server-wide" => is_refused(outcome),
        "scoped" => outcome.as_ref().is_ok_and(|text| !text.contains("alice")),
        "public" | "any user" => outcome.is_ok(),
        other if other.starts_with("server-wide") => is_refused(outcome),
        other => {
            let (_, expected) = other.split_once("fails with ").expect(other);
            outcome.as_ref().is_err_and(|error| error.contains(expected))
        }
    });
}

#[test]
fn administrator_of_another_vhost_is_denied_access() {
    let fixture = Fixture::populated();
    let client = Client::new(&fixture, "carol");
    check_rows(
        &client,
        "alice.queue",
        |_| true,
        |row, outcome| match row.expected {
            "public" | "any user" | "server-wide" => outcome.is_ok(),
            other if other.starts_with("server-wide") => {
                let (_, expected) = other.split_once("fails with ").expect(other);
                outcome.as_ref().is_err_and(|error| error.contains(expected))
            }
            other if other.starts_with("public") => outcome.is_err(),
            _ => is_refused(outcome),
        },
    );
    // In the user's own vhost, the same names refer to different objects.
    let names_vhost = |row: &Row| {
        matches!(row.transport, "amqp" | "amqp10" | "messagex" | "messagex-lines" | "mqtt" | "stomp")
    };
    check_rows(&Client { vhost: "other", ..client }, "alice.queue", names_vhost, |row, outcome| {
        // Only the server publishes presence events, in any vhost.
        let publishes_presence = matches!(row.name, "BasicPublish" | "Send" | "Relay")
            && row.fields.to_string().contains("$presence");
        is_refused(outcome) == publishes_presence
    });
}

#[test]
fn monitoring_user_cannot_change_anything_through_a_management_api() {
    let fixture = Fixture::populated();
    let client = Client::new(&fixture, "mona");
    let is_change = |row: &Row| {
        let (method, path) = row.name.split_once(' ').unwrap_or_default();
        method != "GET" && (row.transport == "amqp-http" || path.starts_with("/admin/v1/"))
    };
    assert!(rows().iter().filter(|row| is_change(row)).count() > 40);
    check_rows(&client, "alice.queue", is_change, |_, outcome| is_refused(outcome));
}

#[test]
fn administrator_cannot_access_or_list_internal_queues() {
    let fixture = &Fixture::populated();
    let client = Client::new(fixture, "root");
    for queue in INTERNAL_QUEUES {
        check_rows(
            &client,
            queue,
            |row| row.expected == "refused on $queue",
            |_, outcome| {
                // Some job commands reject queue names that contain a slash. A publish that would create its
                // queue is rejected by the name before permissions are checked.
                let reserved = format!("queue name '{queue}' is reserved");
                let rejects_name =
                    |error: &String| error.contains("invalid characters") || error.contains(&reserved);
                is_refused(outcome) || outcome.as_ref().is_err_and(rejects_name)
            },
        );
    }
    for (listener, route) in [
        ("http", "GET /admin/v1/queues"),
        ("http", "GET /admin/v1/job-queues"),
        ("messagex-http", "GET /api/queues"),
        ("bunqueue-http", "GET /queues"),
        ("bunqueue-http", "GET /dashboard/queues"),
    ] {
        let list = fixture.gateway.http_on(listener).token("root").ok(route, &Value::Null).to_string();
        assert!(list.contains("alice.jobs") && !list.contains("framegate"), "{route}: {list}");
    }
    // Version 0.1.0 stored webhooks as jobs. Their IDs no longer refer to jobs, so only PUSH succeeds.
    let before = fixture.snapshot();
    for command in ["GetJob", "GetJobByCustomId", "Cancel", "Update", "PUSH"] {
        let id = "webhook/$webhook";
        let fields = serde_json::json!({"id": id, "customId": id, "jobId": id, "queue": "q", "data": 1});
        let outcome =
            Row::new("bunqueue", command, "refused | hidden | - | at once", fields).send(&client, "");
        assert_eq!(outcome.is_ok(), command == "PUSH", "{command}: {outcome:?}");
    }
    assert_eq!(fixture.snapshot(), before);
}
