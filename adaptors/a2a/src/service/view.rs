//! What the admin API shows: all agents, and the most recently changed tasks without their content.

use std::sync::Arc;

use framegate_adaptor_api::state::StatusLists;
use serde_json::{Value, json};

use super::{Gateway, is_live};
use crate::adaptor::NAME;
use crate::clock::format_time;
use crate::limits::{LIST_TASKS_MAX, VIEW_TASKS_MAX};
use crate::tasks::TaskRecord;

/// Registers the view and the lists. They hold weak references, because the gateway owns the context.
pub(super) fn register(gateway: &Arc<Gateway>) {
    let weak = Arc::downgrade(gateway);
    gateway.http.views.show(NAME, move || {
        let gateway = weak.upgrade();
        async move {
            let Some(gateway) = gateway else { return Value::Null };
            let tasks = gateway.tasks.overview(VIEW_TASKS_MAX, render_task);
            json!({"agents": render_agents(&gateway).await, "tasks": tasks.items, "total": tasks.total})
        }
    });

    let lists = gateway.http.state().get::<StatusLists>();
    let vhost = &gateway.http.vhost;
    let weak = Arc::downgrade(gateway);
    lists.provide(vhost, "agents", NAME, move || {
        let gateway = weak.upgrade();
        async move {
            let Some(gateway) = gateway else { return Vec::new() };
            render_agents(&gateway).await
        }
    });
    let weak = Arc::downgrade(gateway);
    lists.provide(vhost, "agent-tasks", NAME, move || {
        let tasks = weak.upgrade().map(|gateway| gateway.tasks.overview(LIST_TASKS_MAX, render_task).items);
        std::future::ready(tasks.unwrap_or_default())
    });
}

async fn render_agents(gateway: &Gateway) -> Vec<Value> {
    let mut agents = Vec::new();
    for agent in gateway.agents.list() {
        agents.push(json!({
            "name": agent.name,
            "way": agent.transport(),
            "owner": agent.owner.name(),
            "changed": format_time(agent.changed_ms),
            "live": is_live(gateway, &agent.name).await,
            "open": gateway.tasks.open_tasks(&agent.name),
        }));
    }
    agents
}

fn render_task(record: &TaskRecord) -> Value {
    json!({
        "id": record.id(),
        "agent": record.agent,
        "user": record.owner,
        "state": record.state().v03_name(),
        "messages": record.sent.len(),
        "events": record.next,
        "changed": format_time(record.changed_ms),
    })
}
