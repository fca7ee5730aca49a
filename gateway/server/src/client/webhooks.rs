//! `framegate webhooks`: lists the webhooks of all protocols, and manages those that post CloudEvents.

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::admin::{Admin, without_nulls};
use super::api::{segment, with_query};
use super::output::Format::{Left, Right, Time};
use super::output::{Columns, counted, details, escape, field, table};
use super::reply::{decode, rows};
use super::{Api, VhostTarget};
use crate::exit::{Exit, FatalError};

const WEBHOOKS: &Columns<Webhook> = &[
    ("id", |webhook| json!(webhook.id), Left),
    ("source", |webhook| json!(webhook.source), Left),
    ("url", |webhook| json!(webhook.url), Left),
    ("state", |webhook| json!(webhook.state), Left),
    ("pending", |webhook| json!(webhook.pending), Right),
    ("delivered", |webhook| json!(webhook.delivered), Right),
    ("failed", |webhook| json!(webhook.failed), Right),
    ("dead letters", |webhook| json!(webhook.dead_letters), Right),
    ("next attempt", |webhook| json!(webhook.next_attempt_ms.or(webhook.next_retry_ms)), Time),
    ("error", |webhook| json!(webhook.error), Left),
];
const DETAILS: &Columns<Webhook> = &[
    ("protocol", |webhook| json!(webhook.protocol), Left),
    ("owner", |webhook| json!(webhook.owner), Left),
    ("evicted", |webhook| json!(webhook.dead_letters_evicted), Right),
];
const ATTEMPTS: &Columns<Attempt> = &[
    ("ref", |attempt| json!(attempt.r#ref), Left),
    ("time", |attempt| json!(attempt.time), Left),
    ("event", |attempt| json!(attempt.event_id), Left),
    ("attempt", |attempt| json!(attempt.attempt), Right),
    ("outcome", |attempt| json!(attempt.outcome), Left),
    ("status", |attempt| json!(attempt.status), Right),
    ("error", |attempt| json!(attempt.error), Left),
];
const DEAD_LETTERS: &Columns<DeadLetter> = &[
    ("ref", |letter| json!(letter.r#ref), Left),
    ("time", |letter| json!(letter.time), Left),
    ("reason", |letter| json!(letter.reason), Left),
    ("attempts", |letter| json!(letter.attempts), Right),
    ("topic", |letter| json!(letter.event.framegatetopic), Left),
    ("type", |letter| json!(letter.event.r#type), Left),
    ("id", |letter| json!(letter.event.id), Left),
];

#[derive(Debug, Args)]
pub(crate) struct WebhooksArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the webhooks with their backlogs and errors (the default).
    List,
    /// Show a webhook.
    Show(Id),
    /// Post the events of a topic to a URL, and print the signing secret.
    Add {
        /// Topic or pattern.
        topic: String,
        /// URL of the receiver.
        #[arg(value_name = "URL")]
        sink: String,
        /// Id of the webhook, instead of a generated one. The command can then be repeated.
        #[arg(long)]
        id: Option<String>,
        /// Publish an event about each attempt to this topic.
        #[arg(long, value_name = "TOPIC")]
        attempt_topic: Option<String>,
        /// Publish the events that cannot be delivered to this topic, instead of keeping them with the webhook.
        #[arg(long, value_name = "TOPIC")]
        dead_letter_topic: Option<String>,
        /// Send the events of each partition key one at a time, in order.
        #[arg(long)]
        ordered: bool,
        /// Send at most this many requests at once [default: adapts to the receiver, or 4 with --ordered].
        #[arg(long, value_name = "N")]
        max_inflight: Option<u32>,
        /// Do not ask the receiver for its consent with OPTIONS; the server must allow that.
        #[arg(long)]
        no_handshake: bool,
    },
    /// Post a test event to the receiver, and print its answer.
    Test(Id),
    /// Stop sending, and keep the events.
    Pause(Id),
    /// Resume a webhook that is paused or disabled.
    Enable(Id),
    /// List the recent attempts of a webhook, newest first.
    Deliveries(Id),
    /// Retry the failed events now, instead of at their next attempt.
    Retry(Id),
    /// Send a range of the topic's events again.
    Replay {
        /// Id of the webhook.
        id: String,
        /// The first event: `earliest`, a cursor, `offset:N` or an RFC 3339 time.
        #[arg(long, value_name = "POSITION")]
        from: String,
        /// The last event, instead of the newest.
        #[arg(long, value_name = "POSITION")]
        until: Option<String>,
    },
    /// List the events that a webhook has given up on, oldest first.
    DeadLetters {
        /// Id of the webhook.
        id: String,
        /// Where to start: `earliest`, `latest`, a cursor, `offset:N` or an RFC 3339 time.
        #[arg(long, value_name = "POSITION")]
        from: Option<String>,
    },
    /// Send all dead letters of a webhook to its receiver again, or one event.
    Resend {
        /// Id of the webhook.
        id: String,
        /// Send only the event with this ref, which `deliveries` and `dead-letters` show.
        #[arg(long = "ref", value_name = "REF")]
        event_ref: Option<String>,
    },
    /// Remove all dead letters of a webhook.
    Discard(Id),
    /// Delete a webhook with its backlog and dead letters.
    Delete(Id),
}

#[derive(Debug, Args)]
struct Id {
    /// Id of the webhook.
    id: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Webhook {
    id: String,
    protocol: String,
    owner: Option<String>,
    source: Option<String>,
    url: String,
    state: String,
    pending: Option<u64>,
    delivered: Option<u64>,
    failed: Option<u64>,
    dead_letters: Option<u64>,
    dead_letters_evicted: Option<u64>,
    next_attempt_ms: Option<u64>,
    next_retry_ms: Option<u64>,
    error: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeadLetterPage {
    count: u64,
    evicted: u64,
    dead_letters: Vec<DeadLetter>,
    next: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
struct DeadLetter {
    r#ref: String,
    time: String,
    reason: String,
    attempts: u64,
    #[serde(default)]
    event: Event,
}

#[derive(Default, Serialize, Deserialize)]
struct Event {
    id: Option<String>,
    r#type: Option<String>,
    framegatetopic: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Attempts {
    deliveries: Vec<Attempt>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Attempt {
    r#ref: String,
    time: String,
    event_id: String,
    attempt: u64,
    outcome: String,
    status: Option<u16>,
    error: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Retried {
    retried: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Resent {
    resent: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Removed {
    removed: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Created {
    id: String,
    /// Absent if a repeated command finds that the webhook has changed.
    secret: Option<String>,
}

/// The receiver's status, or why it gave none.
#[derive(Default, Serialize, Deserialize)]
struct TestResult {
    status: Option<u16>,
    error: Option<String>,
}

pub(super) fn webhooks(args: &WebhooksArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let api = admin.api();
    match &args.action {
        None | Some(Action::List) => admin.list("webhooks", WEBHOOKS),
        Some(Action::Show(Id { id })) => {
            let list = admin.get(&with_query("webhooks", &[("id", Some(id))]))?;
            let row = rows(&list)
                .first()
                .ok_or_else(|| FatalError::failed(format!("webhook {id:?} does not exist")))?;
            admin.show(row, |webhook: &Webhook| details(webhook, &[WEBHOOKS, DETAILS].concat()))
        }
        Some(Action::Add {
            topic,
            sink,
            id,
            attempt_topic,
            dead_letter_topic,
            ordered,
            max_inflight,
            no_handshake,
        }) => {
            let body = without_nulls(json!({
                "id": id,
                "attemptTopic": attempt_topic,
                "config": {"topic": topic},
                "sink": sink,
                "deadLetterTopic": dead_letter_topic,
                "ordered": ordered.then_some(true),
                "maxInflight": max_inflight,
                "handshake": !no_handshake,
            }));
            let request = api.post("/v1/subscriptions").content_type("application/json");
            let created = api.read_reply(request.send(body.to_string()))?;
            admin.show(&created, |created: &Created| {
                let secret = created.secret.iter().map(|secret| field("secret", &escape(secret)));
                [field("id", &escape(&created.id))].into_iter().chain(secret).collect()
            })
        }
        Some(Action::Test(Id { id })) => test(&admin, api, id),
        Some(Action::Pause(Id { id })) => {
            api.read_body(api.post(&path(id, "pause")).send_empty())?;
            admin.report(&json!({ "id": id }), format!("paused webhook {id:?}"))
        }
        Some(Action::Enable(Id { id })) => {
            api.read_body(api.post(&path(id, "enable")).send_empty())?;
            admin.report(&json!({ "id": id }), format!("enabled webhook {id:?}"))
        }
        Some(Action::Deliveries(Id { id })) => {
            let reply = api.read_reply(api.get(&path(id, "deliveries")).call())?;
            admin.show(&reply, |reply: &Attempts| table(&reply.deliveries, ATTEMPTS))
        }
        Some(Action::Retry(Id { id })) => {
            let reply = api.read_reply(api.post(&path(id, "retry")).send_empty())?;
            admin
                .show(&reply, |reply: &Retried| vec![format!("retrying {}", counted(reply.retried, "event"))])
        }
        Some(Action::Replay { id, from, until }) => {
            let path = with_query(&path(id, "replay"), &[("from", Some(from)), ("until", until.as_deref())]);
            let response = api.post(&path).send_empty();
            let is_lost =
                response.as_ref().is_ok_and(|response| response.headers().contains_key("x-framegate-resume"));
            api.read_body(response)?;
            let notice = if is_lost { "; the topic no longer has all of them" } else { "" };
            admin.report(
                &json!({"id": id, "gap": is_lost}),
                format!("replaying events to webhook {id:?}{notice}"),
            )
        }
        Some(Action::DeadLetters { id, from }) => {
            let path = with_query(&path(id, "dead-letters"), &[("from", from.as_deref())]);
            admin.show(&api.read_reply(api.get(&path).call())?, format_dead_letters)
        }
        Some(Action::Resend { id, event_ref }) => {
            let (request, noun) = match event_ref {
                Some(event_ref) => (api.post(&path(id, "resend")).query("ref", event_ref), "event"),
                None => (api.post(&path(id, "dead-letters/resend")), "dead letter"),
            };
            let reply = api.read_reply(request.send_empty())?;
            admin.show(&reply, |reply: &Resent| vec![format!("resending {}", counted(reply.resent, noun))])
        }
        Some(Action::Discard(Id { id })) => {
            let reply = api.read_reply(api.delete(&path(id, "dead-letters")).call())?;
            admin.show(&reply, |reply: &Removed| {
                vec![format!("removed {}", counted(reply.removed, "dead letter"))]
            })
        }
        Some(Action::Delete(Id { id })) => {
            api.read_body(api.delete(&format!("/v1/subscriptions/{}", segment(id))).call())?;
            admin.report(&json!({ "id": id }), format!("deleted webhook {id:?}"))
        }
    }
}

fn path(id: &str, route: &str) -> String {
    format!("/v1/subscriptions/{}/{route}", segment(id))
}

fn format_dead_letters(page: &DeadLetterPage) -> Vec<String> {
    let mut lines = table(&page.dead_letters, DEAD_LETTERS);
    lines.push(format!("{}, {} evicted", counted(page.count, "dead letter"), page.evicted));
    lines.extend(page.next.map(|next| format!("for the next page, add --from offset:{next}")));
    lines
}

/// Fails unless the receiver accepts the event.
fn test(admin: &Admin, api: &Api, id: &str) -> Result<Exit, FatalError> {
    let response: Value = api.read_reply(api.post(&path(id, "test")).send_empty())?;
    match decode(&response)? {
        TestResult { status: Some(status @ 200..300), .. } => {
            admin.report(&response, format!("the receiver answered with status {status}"))
        }
        TestResult { status: Some(status), .. } => {
            Err(FatalError::failed(format!("the receiver answered with status {status}")))
        }
        TestResult { error, .. } => Err(FatalError::failed(escape(&error.unwrap_or_default()))),
    }
}
