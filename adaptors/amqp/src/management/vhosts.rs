//! Virtual hosts.

use std::collections::HashMap;

use framegate_broker::{Name, QueueType};
use framegate_management::Role;
use framegate_management::identity::{Change, Permission, Source, Vhost};
use serde_json::{Value, json};

use super::error::{ApiError, ApiResult, changed, no_content};
use super::fields::Fields;
use super::request::Call;
use super::statistics::Depth;

pub(super) async fn list(mut call: Call) -> ApiResult {
    call.show_all_vhosts_to(Role::Monitor);
    let directory = call.directory()?;
    let depths = depths(&call, None).await?;
    let vhosts = directory.vhosts().filter(|vhost| call.caller.principal().may_enter(&vhost.name));
    call.list(vhosts.map(|vhost| row(&call, vhost, &depths)))
}

pub(super) async fn get(mut call: Call) -> ApiResult {
    call.show_all_vhosts_to(Role::Monitor);
    let directory = call.directory()?;
    let vhost = directory.vhost(call.required("vhost")?).ok_or_else(ApiError::not_found)?;
    let depths = depths(&call, Some(&call.vhost()?)).await?;
    call.object(row(&call, vhost, &depths))
}

pub(super) async fn put(call: Call) -> ApiResult {
    let name = call.required("vhost")?;
    let body = call.json()?;
    if Fields(&body).flag("tracing")? == Some(true) {
        return Err(ApiError::bad_request("invalid tracing true: message tracing is not supported"));
    }
    let mut changes = vec![parse_vhost(name, Fields(&body))?];
    let directory = call.directory()?;
    // The permissions of a user in the configuration file cannot be changed.
    // A token may have the name of a user.
    let login = call.caller.principal();
    let creator = directory
        .user(login.name())
        .filter(|user| user.source == Source::Stored && login.is_owner(&user.name, Some(0)));
    if let Some(creator) = creator.filter(|_| directory.vhost(name).is_none()) {
        changes
            .push(Change::PutPermission { user: creator.name.clone(), permission: Permission::full(name) });
    }
    changed(call.change(changes).await?)
}

pub(super) async fn delete(call: Call) -> ApiResult {
    let name = call.required("vhost")?;
    call.change(vec![Change::DeleteVhost { name: name.to_owned() }]).await?;
    no_content()
}

/// Reads a vhost's settings, which definitions nest in `metadata`. Those that are absent keep their value.
pub(super) fn parse_vhost(name: &str, fields: Fields<'_>) -> Result<Change, String> {
    let metadata = fields.object("metadata")?;
    let source = |key| if fields.get(key).is_some() { fields } else { metadata };
    let text = |key| source(key).text(key).map(|text| text.map(str::to_owned));
    Ok(Change::PutVhost {
        name: name.to_owned(),
        description: text("description")?,
        tags: source("tags").tags("tags")?,
        default_queue_type: text("default_queue_type")?,
    })
}

pub(super) fn metadata(vhost: &Vhost) -> Value {
    let default_type = vhost.default_queue_type.as_deref().unwrap_or(QueueType::default().as_str());
    json!({"description": vhost.description, "tags": vhost.tags, "default_queue_type": default_type})
}

async fn depths(call: &Call, vhost: Option<&Name>) -> ApiResult<HashMap<String, Depth>> {
    let mut depths = HashMap::<String, Depth>::new();
    for queue in call.caller.queues(vhost).await? {
        depths.entry(queue.vhost.clone()).or_default().add(Depth::of_queue(&queue));
    }
    for count in call.caller.count_topics(vhost).await? {
        depths.entry(count.vhost.clone()).or_default().add(Depth::of_streams(&count));
    }
    Ok(depths)
}

fn row(call: &Call, vhost: &Vhost, depths: &HashMap<String, Depth>) -> Value {
    let mut row = metadata(vhost);
    row["name"] = json!(vhost.name);
    row["metadata"] = metadata(vhost);
    row["tracing"] = false.into();
    row["cluster_state"] = json!({call.node(): "running"});
    depths.get(&vhost.name).copied().unwrap_or_default().write(&mut row, None);
    row
}
