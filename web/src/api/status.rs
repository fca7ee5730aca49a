//! The state of the server: overview, nodes, alarms, listeners, events, engines and protocol views.

use axum::Router;
use axum::routing::get;
use framegate_adaptor_api::internal::Endpoints;
use framegate_bridge::Bridges;
use framegate_broker::{EventInfo, Kind};
use framegate_management::{Alarm, Counts, Listener, Rates, Totals};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::input::integer;
use super::paging::Listing;
use super::{Admin, ApiResult, Json};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/overview", get(overview))
        .route("/nodes", get(nodes))
        .route("/alarms", get(alarms))
        .route("/listeners", get(listeners))
        .route("/engines", get(engines))
        .route("/events", get(events))
        .route("/views", get(views))
}

/// The totals and rates of one vhost or of all, and the node that answers.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct Overview<'a> {
    version: String,
    generation: String,
    uptime_ms: u64,
    node: String,
    user: &'a str,
    /// The vhost, or null for all.
    vhost: Option<&'a str>,
    /// Whether the server accepts requests without credentials.
    anonymous: bool,
    listeners: Vec<Listener>,
    alarms: Vec<Alarm>,
    totals: Totals,
    messages: Counts,
    rates: Rates,
    /// The broker's metrics, by name.
    counters: Map<String, Value>,
}

async fn overview(admin: Admin) -> ApiResult {
    let scope = admin.scope()?;
    let caller = &admin.caller;
    let broker = &admin.context.broker;
    let overview = caller.overview(scope.as_ref()).await?;
    let node = caller.local_node()?;
    // The overview of one vhost must not wait for the shards of other nodes.
    let alarms = if scope.is_some() { node.alarms } else { caller.alarms().await? };
    let counters: Map<String, Value> = broker
        .admin()
        .metrics()
        .snapshot()
        .into_iter()
        .map(|(name, value)| (name.to_owned(), json!(value)))
        .collect();
    Ok(Json::ok(Overview {
        version: node.version,
        generation: broker.generation().to_string(),
        uptime_ms: node.uptime_ms,
        node: node.name,
        user: caller.principal().name().as_str(),
        vhost: scope.as_deref(),
        anonymous: admin.context.allows_anonymous(),
        listeners: listener_list(&admin),
        alarms,
        totals: overview.totals,
        messages: overview.messages,
        rates: overview.rates,
        counters,
    }))
}

async fn nodes(admin: Admin) -> ApiResult {
    Listing::new("nodes", &["name"]).respond(&admin.query, admin.caller.nodes().await?)
}

async fn alarms(admin: Admin) -> ApiResult {
    Listing::new("alarms", &["node", "kind"]).respond(&admin.query, admin.caller.alarms().await?)
}

async fn listeners(admin: Admin) -> ApiResult {
    Ok(Json::ok(json!({ "listeners": listener_list(&admin) })))
}

fn listener_list(admin: &Admin) -> Vec<Listener> {
    let listeners = admin.context.listeners.get().map_or(&[][..], Vec::as_slice);
    let endpoints = admin.context.state().get::<Endpoints>();
    listeners.iter().map(|(name, addr)| Listener::new(name, addr, endpoints.is_udp(name))).collect()
}

/// Returns the status that each protocol reports.
async fn views(admin: Admin) -> ApiResult {
    // Views always describe the listener's vhost, even if the query names another.
    admin.caller.principal().check_vhost(&admin.context.vhost)?;
    Ok(Json::ok(admin.context.views.read().await))
}

async fn engines(admin: Admin) -> ApiResult {
    let vhost = admin.vhost()?;
    let principal = admin.caller.principal();
    let mut engines = admin.context.state().get::<Bridges>().status().await;
    engines.retain(|engine| vhost.name() == engine.vhost.as_str());
    for engine in &mut engines {
        engine.partitions.retain(|partition| principal.may_see(Kind::Topic, &partition.topic, vhost.name()));
    }
    Ok(Json::ok(json!({ "engines": engines })))
}

/// Returns the retained broker events after a sequence number, oldest first.
async fn events(admin: Admin) -> ApiResult {
    let max = u32::try_from(integer::<u64>(&admin.query, "max")?.unwrap_or(1000)).unwrap_or(u32::MAX);
    let after = integer(&admin.query, "after")?.unwrap_or(0);
    let rows = admin.vhost()?.client().queries().events(after, max).await?;
    Ok(Json::ok(json!({ "events": rows.iter().map(event).collect::<Vec<_>>() })))
}

/// A broker event.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct Event<'a> {
    seq: u64,
    #[serde(rename = "type")]
    kind: &'a str,
    subject: &'a str,
    time_ms: u64,
    #[cfg_attr(feature = "schema", schemars(with = "Map<String, Value>"))]
    data: Value,
}

fn event(event: &EventInfo) -> Event<'_> {
    Event {
        seq: event.seq,
        kind: event.kind.name(),
        subject: event.subject.as_str(),
        time_ms: event.time_ms,
        // Event bodies are always JSON objects.
        data: serde_json::from_slice::<Value>(&framegate_broker::json::sanitize(event.body.as_bytes()))
            .unwrap_or_default(),
    }
}
