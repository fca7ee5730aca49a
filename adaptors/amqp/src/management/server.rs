//! The overview, the cluster name, nodes and health checks.

use axum::http::StatusCode;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::QueueType;
use framegate_management::identity::{Change, Directory};
use framegate_management::{Alarm, Error, Management, Node, Role, ShardCall, ShardService};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::LISTENER;
use super::connections::{Client, split};
use super::error::{ApiError, ApiResult, json_response, no_content};
use super::fields::Fields;
use super::request::Call;
use super::statistics::{Depth, message_stats, write_count};
use super::tables::present;
use crate::session::VERSION;

pub(super) const PRODUCT: &str = "framegate";
const NO_ERLANG: &str = "none";
const NO_LISTENER: &str = "No active listener";
const RATES_MODE: &str = "basic";
const EXCHANGE_TYPES: [&str; 6] =
    ["direct", "fanout", "headers", "topic", "x-consistent-hash", "x-delayed-message"];

/// Sums up what the user may see. The service's totals are per shard, so they include other vhosts.
pub(super) async fn overview(mut call: Call) -> ApiResult {
    call.show_all_vhosts_to(Role::Monitor);
    let caller = &call.caller;
    let queues = caller.queues(None).await?;
    let topics = caller.count_topics(None).await?;
    let exchanges = caller.exchanges(None).await?;
    let clients = Client::gather(&call, None).await?;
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
        "erlang_version": NO_ERLANG,
        "erlang_full_version": NO_ERLANG,
        "rates_mode": RATES_MODE,
        "disable_stats": false,
        // Statistics are read on demand, so no events wait for a database.
        "statistics_db_event_queue": 0,
        "churn_rates": churn(caller.management()).await,
        "default_queue_type": QueueType::default().as_str(),
        "cluster_tags": {},
        "node_tags": {},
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
    let routing = call.routing(None).await;
    for (index, name) in ["drop_unroutable", "return_unroutable"].into_iter().enumerate() {
        let counters = routing.iter().filter_map(|shard| Some(shard.unroutable?[index]));
        let sum = counters.map(|counter| (counter.count, counter.rate)).reduce(|a, b| (a.0 + b.0, a.1 + b.1));
        if let Some((count, rate)) = sum {
            write_count(&mut overview["message_stats"], name, count, rate);
        }
    }
    call.object(overview)
}

/// Sums up the counters of the shards that answer.
async fn churn(management: &Management) -> Map<String, Value> {
    const NAMES: [&str; 7] = [
        "connection_created",
        "connection_closed",
        "channel_created",
        "channel_closed",
        "queue_declared",
        "queue_created",
        "queue_deleted",
    ];
    let mut totals = [0; NAMES.len()];
    for shard in 0..management.shards().count() {
        let counts = management.shards().call(shard, ReadChurn {}).await.unwrap_or_default();
        totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    NAMES.into_iter().zip(totals).map(|(name, total): (_, u64)| (name.to_owned(), total.into())).collect()
}

#[derive(Serialize, Deserialize)]
struct ReadChurn {}

pub(crate) const READ_CHURN: ShardService = ShardService::of::<ReadChurn>();

impl ShardCall for ReadChurn {
    const NAME: &'static str = "amqp.churn";
    type Output = Vec<u64>;

    async fn run(self, shard: Management) -> Result<Vec<u64>, Error> {
        let churn = shard.broker().admin().churn();
        Ok(vec![
            churn.connections_opened,
            churn.connections_closed,
            churn.channels_opened,
            churn.channels_closed,
            churn.queues_declared,
            churn.queues_created,
            churn.queues_deleted,
        ])
    }
}

pub(super) async fn version(_: Call) -> ApiResult {
    Ok(json_response(StatusCode::OK, &json!(VERSION)))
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
    call.list(nodes.iter().map(node_row))
}

async fn find_node(call: &Call) -> ApiResult<Node> {
    let name = call.required("node")?;
    let nodes = call.caller.nodes().await?;
    nodes.into_iter().find(|node| node.name == name).ok_or_else(ApiError::not_found)
}

pub(super) async fn node(call: Call) -> ApiResult {
    let node = find_node(&call).await?;
    call.object(node_row(&node))
}

/// Breaks down a node's memory. Telegraf drops all metrics of a node for which this request fails.
pub(super) async fn node_memory(call: Call) -> ApiResult {
    let node = find_node(&call).await?;
    let memory = node.memory_bytes.map(
        |resident| json!({"strategy": "rss", "total": {"rss": resident}, "msg_index": node.index_bytes}),
    );
    call.object(json!({"memory": memory}))
}

fn node_row(node: &Node) -> Value {
    let has_alarm = |kinds: &[&str]| node.alarms.iter().any(|alarm| kinds.contains(&alarm.kind.as_str()));
    let row = present([
        ("name", Some(json!(node.name))),
        ("type", Some(json!("disc"))),
        ("running", Some(json!(true))),
        // There is no maintenance mode.
        ("being_drained", Some(json!(false))),
        ("rates_mode", Some(json!(RATES_MODE))),
        ("rabbitmq_version", Some(json!(VERSION))),
        ("erlang_version", Some(json!(NO_ERLANG))),
        ("erlang_full_version", Some(json!(NO_ERLANG))),
        ("enabled_plugins", Some(json!([]))),
        ("applications", Some(json!([]))),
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
        ("sockets_used", node.sockets_open.map(Value::from)),
        ("sockets_total", node.descriptors_max.map(Value::from)),
        ("processors", node.processors.map(Value::from)),
        ("proc_used", node.threads.map(Value::from)),
        ("proc_total", node.threads_max.map(Value::from)),
        ("run_queue", node.tasks_queued.map(Value::from)),
        ("os_pid", node.process_id.map(|id| json!(id.to_string()))),
    ]);
    row.into()
}

/// Responds to a health check, which fails with 503 if there is a reason.
fn health(failure: Option<String>) -> ApiResult {
    health_with(failure, json!({}))
}

/// Like `health`, with further members.
fn health_with(failure: Option<String>, mut body: Value) -> ApiResult {
    let status = if failure.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    body["status"] = if failure.is_some() { "failed" } else { "ok" }.into();
    if let Some(reason) = failure {
        body["reason"] = reason.into();
    }
    Ok(json_response(status, &body))
}

async fn check(call: &Call, is_relevant: impl Fn(&Alarm) -> bool) -> ApiResult {
    let mut alarms = match call.caller.alarms().await {
        Ok(alarms) => alarms,
        Err(error) => return health_with(Some(error.to_string()), json!({"alarms": []})),
    };
    alarms.retain(is_relevant);
    if alarms.is_empty() {
        return health(None);
    }
    let reasons: Vec<_> =
        alarms.iter().map(|alarm| format!("shard {}: {}", alarm.shard, alarm.description)).collect();
    let rows = alarms.iter().map(|alarm| {
        let resource = if alarm.kind.starts_with("disk_") { "disk" } else { &alarm.kind };
        json!({"node": alarm.node, "resource": resource})
    });
    health_with(Some(reasons.join("; ")), json!({"alarms": rows.collect::<Value>()}))
}

pub(super) async fn check_service(call: Call) -> ApiResult {
    let is_stopping = *call.context.stopping.borrow();
    health(is_stopping.then(|| "the server is shutting down".to_owned()))
}

/// The replicas of a cluster are in NATS, so no gateway is part of a quorum.
pub(super) async fn check_quorum(_: Call) -> ApiResult {
    health(None)
}

pub(super) async fn check_alarms(call: Call) -> ApiResult {
    check(&call, |_| true).await
}

pub(super) async fn check_local_alarms(call: Call) -> ApiResult {
    check(&call, |alarm| alarm.node == call.node()).await
}

pub(super) async fn check_node(call: Call) -> ApiResult {
    let node = find_node(&call).await?;
    check(&call, |alarm| alarm.node == node.name).await
}

/// Checks the directory of users and vhosts, which corresponds to RabbitMQ's metadata store.
pub(super) async fn check_directory(call: Call) -> ApiResult {
    health(call.directory().is_err().then(|| "the users and vhosts are not available".to_owned()))
}

pub(super) async fn check_vhosts(call: Call) -> ApiResult {
    check(&call, |alarm| ["shard_unavailable", "storage_failed"].contains(&alarm.kind.as_str())).await
}

pub(super) async fn check_port(call: Call) -> ApiResult {
    let text = call.required("port")?;
    let port: u16 = text.parse().map_err(|_| format!("invalid port '{text:.40}': expected 0 to 65535"))?;
    let ports: Vec<_> = listeners(&call).iter().map(|listener| listener["port"].clone()).collect();
    if ports.contains(&json!(port)) {
        return health_with(None, json!({"port": port}));
    }
    health_with(Some(NO_LISTENER.to_owned()), json!({"missing": port, "ports": ports}))
}

/// Fails if the certificate of one of this node's listeners expires within the period in the path.
pub(super) async fn check_certificates(call: Call) -> ApiResult {
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    let text = call.required("within")?;
    let within: u64 =
        text.parse().map_err(|_| format!("invalid period '{text:.40}': expected a whole number"))?;
    let unit_days: u64 = match call.required("unit")? {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        other => {
            return Err(format!("invalid unit '{other:.40}': expected days, weeks, months or years").into());
        }
    };
    let deadline_ms = now_ms().saturating_add(within.saturating_mul(unit_days * DAY_MS));
    let mut expired = Vec::new();
    for listener in call.caller.management().shards().node_status().listeners {
        if listener.certificate_expiry_ms.is_some_and(|expiry_ms| expiry_ms < deadline_ms) {
            let (interface, port) = split(Some(&listener.addr));
            expired.push(
                json!({"node": call.node(), "protocol": listener.name, "interface": interface, "port": port}),
            );
        }
    }
    if expired.is_empty() {
        return health(None);
    }
    health_with(Some("Certificates expiring".to_owned()), json!({"expired": expired}))
}

/// Checks each of the protocols, which are separated by commas.
pub(super) async fn check_protocol(call: Call) -> ApiResult {
    let names = call.required("protocol")?.to_ascii_lowercase();
    let active: Vec<_> = listeners(&call).iter().map(|listener| listener["protocol"].clone()).collect();
    let wanted = names.split(',').map(|name| match name {
        "amqp091" | "amqp0-9-1" | "amqp0.9.1" | "amqp10" | "amqp1-0" | "amqp1.0" => "amqp",
        "amqps" | "amqp091s" => "amqp/ssl",
        "management" => "http",
        other => other,
    });
    let missing: Vec<_> = wanted.filter(|name| active.iter().all(|protocol| protocol != name)).collect();
    if missing.is_empty() {
        return health_with(None, json!({"protocols": active}));
    }
    health_with(Some(NO_LISTENER.to_owned()), json!({"missing": missing, "protocols": active}))
}

/// Sends a request to the vhost's shard, and returns the reason if it fails.
async fn probe_shard(call: &Call) -> ApiResult<Option<String>> {
    let admin = call.admin()?;
    let reply = admin.client().queries().stats().await;
    Ok(reply.err().map(|error| error.to_string()))
}

/// Checks that the vhost's shard answers. Its owner is the leader of all queues in the vhost.
pub(super) async fn check_vhost(call: Call) -> ApiResult {
    health(probe_shard(&call).await?)
}

/// Checks that the vhost's shard answers a request and accepts publishes.
pub(super) async fn check_aliveness(call: Call) -> ApiResult {
    if let Some(reason) = probe_shard(&call).await? {
        return health(Some(reason));
    }
    let alarms = call.context.broker.admin().alarms();
    health(
        alarms.blocks_publishers().then(|| format!("publishers are blocked: {}", alarms.active().join(", "))),
    )
}
