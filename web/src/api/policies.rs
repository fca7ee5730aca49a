//! Manages policies, operator policies and the limits of a vhost.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::{MethodRouter, get};
use framegate_broker::policy::{Policy, PolicyKind};
use framegate_management::Error;
use framegate_management::identity::Change;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::etags::{Tagged, TaggedResult};
use super::input::{body, nullable};
use super::paging::Listing;
use super::{Admin, ApiResult, Json};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/policies", get(|admin| list(admin, PolicyKind::Regular, "policies")))
        .route("/policies/{name}", policy_routes(PolicyKind::Regular))
        .route("/operator-policies", get(|admin| list(admin, PolicyKind::Operator, "operator_policies")))
        .route("/operator-policies/{name}", policy_routes(PolicyKind::Operator))
        .route("/limits", get(limits).put(set_limits))
}

fn policy_routes(kind: PolicyKind) -> MethodRouter {
    get(move |admin, name| show(admin, name, kind))
        .put(move |admin, name, bytes| store(admin, name, bytes, kind))
        .delete(move |admin, name| remove(admin, name, kind))
}

async fn list(admin: Admin, kind: PolicyKind, member: &'static str) -> ApiResult {
    let policies = admin.caller.policies(kind, admin.scope()?.as_ref()).await?;
    Listing::new(member, &["name", "pattern"]).respond(&admin.query, policies)
}

async fn show(admin: Admin, Path(name): Path<String>, kind: PolicyKind) -> TaggedResult {
    let vhost = admin.vhost()?;
    Ok(Tagged::of(&vhost.once_durable(vhost.policy(kind, &name)).await?))
}

async fn store(admin: Admin, Path(name): Path<String>, bytes: Bytes, kind: PolicyKind) -> ApiResult {
    let vhost = admin.vhost()?;
    let members = body::<Map<String, Value>>(&bytes)?;
    let is_new = vhost.put_policy_with_target(Policy::native(kind, &name, &members.into())?).await?;
    Ok(Json::stored(is_new, vhost.policy(kind, &name)?))
}

async fn remove(admin: Admin, Path(name): Path<String>, kind: PolicyKind) -> ApiResult {
    admin.vhost()?.delete_policy(kind, &name).await?;
    Ok(Json::empty())
}

async fn limits(admin: Admin) -> ApiResult {
    let vhost = admin.vhost()?;
    let connections_max = admin.caller.vhost_entry(vhost.name())?.connections_max;
    let queues_max = vhost.once_durable(Ok(vhost.queues_max())).await?;
    Ok(Json::ok(json!({ "queues_max": queues_max, "connections_max": connections_max })))
}

/// A change of limits. An absent limit stays, and `null` lifts it.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewLimits"))]
#[serde(deny_unknown_fields)]
pub(super) struct LimitsBody {
    #[serde(default, deserialize_with = "nullable")]
    queues_max: Option<Option<u64>>,
    #[serde(default, deserialize_with = "nullable")]
    connections_max: Option<Option<u32>>,
}

async fn set_limits(admin: Admin, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let LimitsBody { queues_max, connections_max } = body(&bytes)?;
    if queues_max.is_none() && connections_max.is_none() {
        return Err(Error::bad_request("expected queues_max or connections_max"));
    }
    if let Some(max) = queues_max {
        vhost.set_queues_max(max).await?;
    }
    if let Some(max) = connections_max {
        let change = Change::SetVhostMaxConnections { vhost: vhost.name().to_string(), max };
        admin.caller.change_identity(vec![change]).await?;
    }
    limits(admin).await
}
