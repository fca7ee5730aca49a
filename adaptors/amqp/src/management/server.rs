//! The overview, the cluster name, nodes and health checks.

use axum::http::StatusCode;
use framegate_broker::{Query, Request};
use framegate_management::identity::{Change, Directory};
use framegate_management::{Alarm, Node, Role};
use serde_json::{Value, json};

use super::LISTENER;
use super::connections::{Client, split};
use super::error::{ApiError, ApiResult, json_response, no_content};
use super::fields::Fields;
use super::request::Call;
use super::statistics::{Depth, message_stats};
use super::tables::present;
use crate::session::VERSION;

pub(super) const PRODUCT: &str = "framegate";
const EXCHANGE_TYPES: [&str; 6] =
    ["direct", "fanout", "headers", "topic", "x-consistent-hash", "x-delayed-message"];

/// Sums up what the user may see. The service's totals are per shard, so they include other vhosts.
pub(super) async fn overview(call: Call) -> ApiResult {
    let caller = &call.caller;
    let (queues, topics) = (caller.queues(None).await?, caller.count_topics(None).await?);
    let (exchanges, clients) = (caller.exchanges(None).await?, Client::gather(&call, None).await?);
    let traffic = caller.overview(None).await?;
    let mut depth = Depth::default();
    queues
        .iter()
        .map(Depth::of_queue)
        .chain(topics.iter().map(Depth::of_streams))
        .for_each(|one| depth.add(one));
    let consumers: u64 = queues.iter().map(|queue| u64::from(queue.consumers)).sum();
    let subscribers: Option<u64> = topics.iter().map(|count| count.subscribers).sum();
    let mut overview = json!({
        "rabbitmq_version": VERSION,
        "management_version": VERSION,
        "product_name": PRODUCT,
        "product_version": env!("CARGO_PKG_VERSION"),
        "erlang_version": "none",
        "cluster_name": name_of_cluster(&*call.directory()?),
        "node": call.node(),
        "object_totals": {
            "connections": clients.len(),
            "channels": clients.iter().map(Client::channel_count).sum::<usize>(),
            "exchanges": exchanges.len(),
            "queues": queues.len() as u64 + topics.iter().map(|count| count.topics).sum::<u64>(),
            "consumers": consumers + subscribers.unwrap_or(traffic.totals.subscriptions),
        },
        "message_stats": message_stats(traffic.messages, traffic.rates),
        "listeners": if caller.has_role(Role::Monitor) { listeners(&call) } else { Vec::new() },
        "exchange_types": EXCHANGE_TYPES.map(|name| json!({"name": name, "enabled": true})),
    });
    depth.write(&mut overview["queue_totals"], None);
    call.object(overview)
}

/// Lists the listeners of this node, under RabbitMQ's protocol names where it has one.
fn listeners(call: &Call) -> Vec<Value> {
    let row = |(name, address): &(String, String)| {
        let protocol = match name.as_str() {
            "amqps" => "amqp/ssl",
            LISTENER => "http",
            "http" => "http/framegate",
            other => other,
        };
        let (ip_address, port) = split(Some(address));
        json!({"node": call.node(), "protocol": protocol, "ip_address": ip_address, "port": port})
    };
    call.context.listeners.get().into_iter().flatten().map(row).collect()
}

pub(super) fn name_of_cluster(directory: &Directory) -> &str {
    directory.cluster_name().unwrap_or(PRODUCT)
}

pub(super) async fn cluster_name(call: Call) -> ApiResult {
    call.object(json!({"name": name_of_cluster(&*call.directory()?)}))
}

pub(super) async fn set_cluster_name(call: Call) -> ApiResult {
    let body = call.json()?;
    let name = Fields(&body).required_text("name")?;
    call.change(vec![Change::SetClusterName { name: name.to_owned() }]).await?;
    no_content()
}

pub(super) async fn nodes(call: Call) -> ApiResult {
    let nodes = call.caller.nodes().await?;
    let Some(name) = call.parameter("node") else { return call.list(nodes.iter().map(node_row)) };
    call.object(node_row(nodes.iter().find(|node| node.name == name).ok_or_else(ApiError::not_found)?))
}

fn node_row(node: &Node) -> Value {
    let has_alarm = |kinds: &[&str]| node.alarms.iter().any(|alarm| kinds.contains(&alarm.kind.as_str()));
    let row = present([
        ("name", Some(json!(node.name))),
        ("type", Some(json!("disc"))),
        ("running", Some(json!(true))),
        ("uptime", Some(json!(node.uptime_ms))),
        ("partitions", Some(json!([]))),
        ("mem_used", node.memory_bytes.map(Value::from)),
        ("mem_limit", (node.index_bytes_max > 0).then(|| json!(node.index_bytes_max))),
        ("mem_alarm", Some(json!(has_alarm(&["memory"])))),
        ("disk_free", node.disk_free_bytes.map(Value::from)),
        ("disk_free_limit", node.disk_free_min_bytes.map(Value::from)),
        ("disk_free_alarm", Some(json!(has_alarm(&["disk_full", "disk_low"])))),
        ("fd_used", node.descriptors_open.map(Value::from)),
        ("fd_total", node.descriptors_max.map(Value::from)),
    ]);
    row.into()
}

/// Responds to a health check, which fails with 503 if there is a reason.
fn health(failure: Option<String>) -> ApiResult {
    Ok(match failure {
        None => json_response(StatusCode::OK, &json!({"status": "ok"})),
        Some(reason) => {
            json_response(StatusCode::SERVICE_UNAVAILABLE, &json!({"status": "failed", "reason": reason}))
        }
    })
}

async fn check(call: &Call, is_relevant: impl Fn(&Alarm) -> bool) -> ApiResult {
    let alarms = match call.caller.alarms().await {
        Ok(alarms) => alarms,
        Err(error) => return health(Some(error.to_string())),
    };
    let describe = |alarm: Alarm| format!("shard {}: {}", alarm.shard, alarm.description);
    let reasons: Vec<_> = alarms.into_iter().filter(is_relevant).map(describe).collect();
    health((!reasons.is_empty()).then(|| reasons.join("; ")))
}

pub(super) async fn check_alarms(call: Call) -> ApiResult {
    check(&call, |_| true).await
}

pub(super) async fn check_local_alarms(call: Call) -> ApiResult {
    check(&call, |alarm| alarm.node == call.node()).await
}

pub(super) async fn check_vhosts(call: Call) -> ApiResult {
    check(&call, |alarm| ["shard_unavailable", "storage_failed"].contains(&alarm.kind.as_str())).await
}

pub(super) async fn check_port(call: Call) -> ApiResult {
    let text = call.required("port")?;
    let port: u16 = text.parse().map_err(|_| format!("invalid port '{text:.40}': expected 0 to 65535"))?;
    check_listener(&call, |listener| listener["port"] == port)
}

pub(super) async fn check_protocol(call: Call) -> ApiResult {
    let name = call.required("protocol")?.to_ascii_lowercase();
    let protocol = match name.as_str() {
        "amqp091" | "amqp0-9-1" | "amqp0.9.1" => "amqp",
        "amqps" | "amqp091s" => "amqp/ssl",
        "management" => "http",
        other => other,
    };
    check_listener(&call, |listener| listener["protocol"] == protocol)
}

fn check_listener(call: &Call, is_match: impl Fn(&Value) -> bool) -> ApiResult {
    health((!listeners(call).iter().any(is_match)).then(|| "No active listener".to_owned()))
}

/// Checks that the vhost's shard answers a request and accepts publishes.
pub(super) async fn check_aliveness(call: Call) -> ApiResult {
    if let Err(error) = call.admin()?.client().call(Request::Query(Query::Stats)).await {
        return health(Some(error.to_string()));
    }
    let alarms = call.context.broker.alarms();
    health(
        alarms.blocks_publishers().then(|| format!("publishers are blocked: {}", alarms.active().join(", "))),
    )
}
