//! The console's view: all agents, and the most recently changed tasks without their content.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{Gateway, is_live};
use crate::clock::format_time;
use crate::limits::VIEW_TASKS_MAX;
use crate::tasks::TaskRecord;

/// Registers the view. It holds a weak reference, because the gateway owns the context.
pub(super) fn register(gateway: &Arc<Gateway>) {
    let weak = Arc::downgrade(gateway);
    gateway.http.views.show("a2a", move || {
        let gateway = weak.upgrade();
        async move {
            match gateway {
                Some(gateway) => render(&gateway).await,
                None => Value::Null,
            }
        }
    });
}

async fn render(gateway: &Gateway) -> Value {
    let tasks = gateway.tasks.overview(VIEW_TASKS_MAX, render_task);
    let mut agents = Vec::new();
    for agent in gateway.agents.list() {
        agents.push(json!({
            "name": agent.name,
            "way": agent.transport(),
            "owner": agent.owner,
            "changed": format_time(agent.changed_ms),
            "live": is_live(gateway, &agent.name).await,
            "open": gateway.tasks.open_tasks(&agent.name),
        }));
    }
    json!({"agents": agents, "tasks": tasks.items, "total": tasks.total})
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
