//! Skips the vhosts that the command may list but not use, so that a dry run reports them too.

use serde_json::Value;

use super::Queue;
use super::source::read;
use crate::client::admin::Admin;
use crate::client::api::Api;
use crate::client::output::items;
use crate::exit::FatalError;

/// Checks the user with which the relays log in to RabbitMQ at `url`.
pub(super) fn check_source(rabbit: &Api, url: &str, queues: &mut [Queue]) {
    let Some((login, _)) = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@')) else { return };
    let user = login.split(':').next().unwrap_or_default();
    // RabbitMQ does not list the users of an outside directory.
    if let Ok(Value::Array(permissions)) = read(rabbit, &format!("/api/users/{user}/permissions")) {
        let vhosts = Vec::from_iter(permissions.iter().map(|permission| &permission["vhost"]));
        skip_others(&vhosts, &format!("RabbitMQ's user {user:?}"), queues);
    }
}

/// Checks the command's login to framegate, with the permissions that the import of `file` adds.
pub(super) fn check_target(server: &Admin, file: &Value, queues: &mut [Queue]) -> Result<(), FatalError> {
    let login = server.get("whoami")?;
    let stored = server.get("permissions")?;
    let all = items(&stored["permissions"]).iter().chain(items(&file["permissions"]));
    let own = all.filter(|permission| permission["user"] == login["name"]);
    let mut vhosts = Vec::from_iter(own.map(|permission| &permission["vhost"]));
    // Tokens and anonymous clients have no such entries.
    if !vhosts.is_empty() {
        vhosts.extend(items(&login["vhosts"]));
        skip_others(&vhosts, &format!("framegate's user {}", login["name"]), queues);
    }
    Ok(())
}

fn skip_others(vhosts: &[&Value], user: &str, queues: &mut [Queue]) {
    for queue in queues {
        if !queue.is_skipped && !vhosts.iter().any(|vhost| **vhost == "*" || **vhost == *queue.vhost) {
            queue.skip(&format!("{user} has no permission on this vhost"));
        }
    }
}
