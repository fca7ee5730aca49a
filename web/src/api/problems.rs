//! Explains why messages do not arrive: the list of recent problems, and the dry run of a publish.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::{get, post};
use framegate_broker::internal::Reason;
use framegate_broker::{AMQ_TOPIC, Name, Principal, Publish, PublishKind};
use framegate_management::Error;
use framegate_management::identity::JWT_USER_PREFIX;

use super::input::{body, integer};
use super::messages::PublishBody;
use super::paging::Listing;
use super::{Admin, ApiResult, Json, exchange_name, queue_name};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/problems", get(list))
        .route("/topics/{name}/explain", post(explain_topic))
        .route("/queues/{name}/explain", post(explain_queue))
        .route("/exchanges/{name}/explain", post(explain_exchange))
}

async fn list(admin: Admin) -> ApiResult {
    let since_ms = integer(&admin.query, "since_ms")?.unwrap_or(0);
    let known =
        || Reason::ALL.iter().filter(|reason| !reason.remedy().is_empty()).map(|reason| reason.as_str());
    if let Some(reason) = admin.query.get("reason").filter(|reason| !known().any(|known| known == *reason)) {
        let known = Vec::from_iter(known()).join(", ");
        return Err(Error::bad_request(format!("invalid reason {reason:?}: expected one of {known}")));
    }
    let mut problems = admin.caller.problems(admin.scope()?.as_ref(), since_ms).await?;
    problems.retain(|problem| {
        problem.last_ms >= since_ms
            && admin.selects("reason", Some(&problem.reason))
            && admin.selects("kind", Some(&problem.kind))
            && admin.selects("destination", Some(&problem.destination))
    });
    let searched = &["reason", "destination", "key", "message_id", "user", "client", "client_id"];
    Listing::new("problems", searched).respond(&admin.query, problems)
}

async fn explain_topic(admin: Admin, Path(topic): Path<String>, bytes: Bytes) -> ApiResult {
    let message = body::<PublishBody>(&bytes)?.without_key()?;
    let publish = message.into_publish(Name::from_static(AMQ_TOPIC), Name::topic(&topic)?)?;
    let Some(client_id) = admin.query.get("client_id") else {
        return explain(&admin, Publish { kind: PublishKind::Topic, ..publish }).await;
    };
    let vhost = admin.vhost()?;
    let device = publisher(&admin)?.with_client_id(client_id, vhost.name());
    Ok(Json::ok(vhost.explain(&device, publish).await?))
}

async fn explain_queue(admin: Admin, Path(queue): Path<String>, bytes: Bytes) -> ApiResult {
    let publish =
        body::<PublishBody>(&bytes)?.without_key()?.into_publish(Name::default(), queue_name(&queue)?)?;
    // As over HTTP, this needs the permission on the queue, and does not create it.
    explain(&admin, Publish { kind: PublishKind::Queue, needs_queue: true, mandatory: true, ..publish }).await
}

async fn explain_exchange(admin: Admin, Path(exchange): Path<String>, bytes: Bytes) -> ApiResult {
    let message = body::<PublishBody>(&bytes)?;
    let key = Name::new(message.key.as_deref().unwrap_or_default())?;
    explain(&admin, message.into_publish(exchange_name(&exchange)?, key)?).await
}

async fn explain(admin: &Admin, publish: Publish) -> ApiResult {
    Ok(Json::ok(admin.vhost()?.explain(&publisher(admin)?, publish).await?))
}

/// Returns the user or token that the parameter `user` names, or else the caller.
fn publisher(admin: &Admin) -> Result<Principal, Error> {
    let Some(name) = admin.query.get("user") else { return Ok(admin.caller.principal().clone()) };
    let logins = admin.context.authenticator.principals(name, admin.context.anonymous);
    let login = logins.into_iter().flatten().next();
    let hint = if name.starts_with(JWT_USER_PREFIX) {
        "; such a user is known only after it has logged in".to_owned()
    } else {
        format!("; a user of a JWT or a login service is named {:?}", format!("{JWT_USER_PREFIX}{name}"))
    };
    login.ok_or_else(|| Error::not_found(format!("no user or token is named {name:?}{hint}")))
}
