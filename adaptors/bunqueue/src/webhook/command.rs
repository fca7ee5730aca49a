//! Parses the webhook commands and encodes their replies.
//!
//! A JWT, or one of several tokens of a name, manages a webhook without a queue only if it may read every
//! queue, or exactly the queues of the token that added the webhook.

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::util::now_ms;
use uuid::Uuid;

use super::delivery::DeliveryStats;
use super::{EVENTS, Webhook};
use crate::codec::{MapWriter, put_array_header, put_string_array};
use crate::commands::{CommandError, Fields, Op};
use crate::reply::job::to_i64;
use crate::reply::{ReqId, put_data, put_done};

const SECRET_BYTES_MAX: usize = 4096;
const EVENT_NAMES_MAX: usize = 100;

pub(crate) type WebhookResult = Result<WebhookReply, CommandError>;

pub(crate) enum WebhookCommand {
    /// The service checks `url` first, because its errors take precedence over those in `webhook`.
    Add {
        url: String,
        webhook: Result<Box<Webhook>, CommandError>,
    },
    List,
    Remove {
        id: String,
    },
    SetEnabled {
        id: String,
        enabled: bool,
    },
}

impl WebhookCommand {
    /// Returns `None` if `op` is not a webhook command.
    pub(crate) fn parse(op: Op, fields: &Fields<'_>) -> Result<Option<Self>, CommandError> {
        Ok(Some(match op {
            Op::AddWebhook => Self::Add {
                url: fields.text("url").unwrap_or_default().to_owned(),
                webhook: parse_webhook(fields).map(Box::new),
            },
            Op::ListWebhooks => Self::List,
            Op::RemoveWebhook => Self::Remove { id: fields.required_text("webhookId")?.to_owned() },
            Op::SetWebhookEnabled => Self::SetEnabled {
                id: fields.required_text("id")?.to_owned(),
                enabled: fields.is_truthy("enabled"),
            },
            _ => return Ok(None),
        }))
    }
}

fn parse_webhook(fields: &Fields<'_>) -> Result<Webhook, CommandError> {
    let events = fields.texts("events")?.ok_or("events is required")?;
    if events.len() > EVENT_NAMES_MAX {
        return Err(format!("Too many webhook events: {} (max {EVENT_NAMES_MAX})", events.len()).into());
    }
    if let Some(bytes) = fields.text("secret").map(str::len).filter(|bytes| *bytes > SECRET_BYTES_MAX) {
        return Err(format!("Webhook secret too long: {bytes} bytes (max {SECRET_BYTES_MAX})").into());
    }
    let invalid: Vec<&str> = events.iter().copied().filter(|event| !EVENTS.contains(event)).collect();
    if !invalid.is_empty() {
        let invalid = invalid.join(", ");
        let valid = EVENTS.join(", ");
        return Err(format!("Invalid webhook event(s): {invalid}. Valid: {valid}").into());
    }
    let text = |name| fields.text(name).filter(|text| !text.is_empty()).map(str::to_owned);
    Ok(Webhook {
        id: Uuid::now_v7().to_string(),
        url: text("url").unwrap_or_default(),
        events: events.into_iter().map(str::to_owned).collect(),
        queue: text("queue"),
        secret: text("secret"),
        created_ms: now_ms(),
        enabled: true,
        creator: None,
    })
}

pub(crate) enum WebhookReply {
    Added(Box<Webhook>),
    List(Vec<(Webhook, DeliveryStats)>),
    Removed,
    Updated,
}

impl WebhookReply {
    pub(crate) fn write(&self, req_id: &ReqId, out: &mut Outbound) {
        match self {
            Self::Added(webhook) => put_data(req_id, out, |map| {
                map.text("webhookId", &webhook.id);
                put_definition(map, webhook);
            }),
            Self::List(webhooks) => put_data(req_id, out, |map| put_list(map, webhooks)),
            Self::Removed => put_data(req_id, out, |map| map.bool("removed", true)),
            Self::Updated => put_done(req_id, out),
        }
    }
}

/// Writes a webhook's settings, except for its secret.
fn put_definition(map: &mut MapWriter<'_>, webhook: &Webhook) {
    map.text("url", &webhook.url);
    put_string_array(map.name("events"), webhook.events.iter().map(String::as_str));
    map.text_or_nil("queue", webhook.queue.as_deref());
    map.int("createdAt", to_i64(webhook.created_ms));
}

fn put_list(map: &mut MapWriter<'_>, webhooks: &[(Webhook, DeliveryStats)]) {
    let buffer = map.name("webhooks");
    put_array_header(buffer, webhooks.len());
    for (webhook, stats) in webhooks {
        let mut entry = MapWriter::begin(buffer);
        entry.text("id", &webhook.id);
        put_definition(&mut entry, webhook);
        entry.int_or_nil("lastTriggered", stats.last_success_ms.map(to_i64));
        entry.int("successCount", to_i64(stats.successes));
        entry.int("failureCount", to_i64(stats.failures));
        entry.bool("enabled", webhook.enabled);
        entry.end();
    }
    let mut stats = map.map("stats");
    stats.int("total", webhooks.len() as i64);
    stats.int("enabled", webhooks.iter().filter(|(webhook, _)| webhook.enabled).count() as i64);
    stats.end();
}
