//! The lists whose rows come from protocols: webhooks, agents and their tasks.
//!
//! A webhook's `url` has no query, and only its owner and administrators see its path.

use std::collections::HashMap;

use axum::Router;
use axum::routing::get;
use framegate_adaptor_api::state::StatusLists;
use framegate_adaptor_api::webhook::WebhookStatus;
use framegate_management::Error;
use serde_json::Value;

use super::paging::Listing;
use super::{Admin, ApiResult};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/webhooks", get(webhooks))
        .route("/agents", get(agents))
        .route("/agent-tasks", get(tasks))
}

/// Reads a list, keeping the rows whose `field` equals the query parameter `parameter`.
async fn read(admin: &Admin, list: &str, parameter: &str, field: &str) -> Result<Vec<Value>, Error> {
    let vhost = admin.vhost()?;
    let mut rows = admin.context.state().get::<StatusLists>().read(vhost.name(), list).await;
    rows.retain(|row| admin.selects(parameter, row[field].as_str()));
    Ok(rows)
}

async fn webhooks(admin: Admin) -> ApiResult {
    let rows = read(&admin, StatusLists::WEBHOOKS, "id", "id").await?;
    let mut webhooks: Vec<WebhookStatus> = serde_json::from_value(rows.into())
        .map_err(|error| Error::internal(format!("a protocol reported an invalid webhook: {error}")))?;
    webhooks.sort_by(|a, b| (&a.protocol, &a.id).cmp(&(&b.protocol, &b.id)));
    let groups = admin.vhost()?.groups(None).await?;
    let groups: HashMap<_, _> = groups.iter().map(|group| ((&*group.topic, &*group.name), group)).collect();
    for webhook in &mut webhooks {
        let find = |topic: &str| groups.get(&(topic, webhook.group.as_deref()?)).copied();
        if let Some(group) = webhook.source.as_deref().and_then(find) {
            webhook.pending = Some(group.lag + webhook.pending.unwrap_or(0));
            webhook.failed = Some(group.failed);
            webhook.delivered.get_or_insert(group.counts.acked);
        }
        let user = admin.caller.principal();
        let account = webhook.account.take();
        webhook.is_filtered = false;
        if !user.may_manage_owned(webhook.owner.as_deref().unwrap_or_default(), account)
            || user.has_partial_rights()
        {
            webhook.hide_path();
        }
    }
    Listing::new("webhooks", &["id", "protocol", "url", "source", "owner"]).respond(&admin.query, webhooks)
}

async fn agents(admin: Admin) -> ApiResult {
    let agents = read(&admin, "agents", "agent", "name").await?;
    Listing::new("agents", &["name", "owner"]).respond(&admin.query, agents)
}

async fn tasks(admin: Admin) -> ApiResult {
    let tasks = read(&admin, "agent-tasks", "agent", "agent").await?;
    Listing::new("tasks", &["id", "agent", "user", "state"]).respond(&admin.query, tasks)
}
