//! Queues and streams. Every topic is listed as a stream, because AMQP clients can consume it as one.

use framegate_adaptor_api::util::now_ms;
use framegate_broker::{
    BrokerError, Define, Kind, Name, QueueInfo, QueueSpec, QueueType, TopicInfo, TopicSpec,
};
use framegate_management::{Queue, Topic, TopicOrder, TopicQuery, VhostAdmin};
use serde_json::{Value, json};

use super::connections::consumer_rows;
use super::error::{ApiError, ApiResult, changed, no_content};
use super::fields::Fields;
use super::listing::{Page, mark_partial, plain_order, searched_text};
use super::request::Call;
use super::statistics::{Depth, message_stats};
use super::tables::OwnedTable;
use crate::arguments::{ArgumentReader, OnIgnored, declare_queue, warn_once};
use crate::codec::MethodId;
use crate::failure::Failure;

/// A queue without traffic for this long has `idle_since`.
const IDLE_MS_MIN: u64 = 5000;

pub(super) enum QueueOrStream {
    Queue(QueueInfo),
    Stream(TopicInfo),
}

/// Looks up a name as AMQP does: a queue first, and then a topic.
pub(super) async fn find(admin: &VhostAdmin, name: &Name) -> ApiResult<Option<QueueOrStream>> {
    let queries = admin.client().queries();
    let found = match queries.queue(name).await {
        Err(error) if is_missing(&error) => queries.topic(name).await.map(QueueOrStream::Stream),
        found => found.map(QueueOrStream::Queue),
    };
    match found {
        Err(error) if is_missing(&error) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// A token's scopes can allow the queue but not the topic of that name.
fn is_missing(error: &BrokerError) -> bool {
    matches!(error, BrokerError::NotFound { .. } | BrokerError::Forbidden { kind: Kind::Topic, .. })
}

pub(super) async fn list(call: Call) -> ApiResult {
    let scope = call.scope()?;
    let queues = call.caller.queues(scope.as_ref()).await?;
    let page = Page::parse(&call.query)?;
    let (order, selection) = match page.zip(plain_order(&call.query)) {
        // Any number of the queues may precede the page.
        Some((page, order)) => {
            let rows = page.rows();
            (order, TopicQuery::Page(order, rows.start.saturating_sub(queues.len())..rows.end))
        }
        None => {
            let text = page.and_then(|_| searched_text(&call.query));
            (TopicOrder::Vhost, TopicQuery::Containing(text.into_iter().map(str::to_owned).collect()))
        }
    };
    let list = call.caller.select_topics(scope.as_ref(), selection).await?;
    let mut rows: Vec<_> = queues.iter().map(Row::Queue).chain(list.topics.iter().map(Row::Stream)).collect();
    let Some((page, topics)) = page.zip(list.page_of) else {
        rows.sort_by_key(|row| row.key(TopicOrder::Vhost));
        rows.dedup_by_key(|row| row.key(TopicOrder::Vhost));
        return Ok(mark_partial(call.list(rows.iter().map(|row| row.to_json(&call)))?, list.is_partial));
    };
    // Counting the topics that were not read, each row from the page's start onwards is in its position.
    let unread = page.rows().start.saturating_sub(queues.len());
    rows.sort_by_key(|row| row.key(order));
    let mut rows: Vec<_> =
        rows.into_iter().skip(page.rows().start - unread).take(page.rows().len()).collect();
    rows.dedup_by_key(|row| row.key(order));
    let items = rows.iter().map(|row| row.to_json(&call)).collect();
    let total = queues.len() + topics;
    call.page(page, items, total)
}

enum Row<'a> {
    Queue(&'a Queue),
    Stream(&'a Topic),
}

impl<'a> Row<'a> {
    fn key(&self, order: TopicOrder) -> (&'a str, &'a str) {
        let (vhost, name) = match *self {
            Self::Queue(queue) => (queue.vhost.as_str(), queue.name.as_str()),
            Self::Stream(topic) => (topic.vhost.as_str(), topic.name.as_str()),
        };
        if order == TopicOrder::Vhost { (vhost, name) } else { (name, vhost) }
    }

    fn to_json(&self, call: &Call) -> Value {
        match self {
            Self::Queue(queue) => queue_row(call, queue),
            Self::Stream(topic) => stream_row(call, topic),
        }
    }
}

pub(super) async fn get(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let name = call.name("queue")?;
    let mut row = match find(&admin, &name).await?.ok_or_else(ApiError::not_found)? {
        QueueOrStream::Queue(_) => queue_row(&call, &admin.queue(&name).await?),
        QueueOrStream::Stream(_) => stream_row(&call, &admin.topic(&name).await?),
    };
    // Autoscalers poll this route, and listing consumers involves every connection of the vhost.
    let mut consumers = Vec::new();
    if row["consumers"] != 0 {
        consumers = consumer_rows(&call, Some(admin.name())).await?;
        consumers.retain(|consumer| consumer["queue"]["name"] == name.as_str());
    }
    row["consumer_details"] = consumers.into();
    call.object(row)
}

pub(super) async fn put(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let name = Name::declared(call.required("queue")?)?;
    let state = call.context.state();
    let default_type = state.default_queue_type(admin.name());
    let define =
        parse_queue(admin.name(), &name, Fields(&call.json()?), false, default_type, &mut warn_once(state))?;
    let is_new = find(&admin, &name).await?.is_none();
    call.define(define, MethodId::NONE).await?;
    changed(is_new)
}

pub(super) async fn delete(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let name = call.name("queue")?;
    let if_unused = call.flag("if-unused")?;
    let if_empty = call.flag("if-empty")?;
    let refuse = |error| Err(Failure::from_broker(error, MethodId::NONE, admin.name()).into());
    let define = match find(&admin, &name).await?.ok_or_else(ApiError::not_found)? {
        QueueOrStream::Queue(_) => Define::DeleteQueue { name, if_unused, if_empty },
        QueueOrStream::Stream(topic) if if_unused && topic.subscribers > 0 => {
            return refuse(BrokerError::InUse { kind: Kind::Queue, name });
        }
        QueueOrStream::Stream(topic) if if_empty && topic.next.0 > topic.first.0 => {
            return refuse(BrokerError::NotEmpty { name, messages: topic.next.0 - topic.first.0 });
        }
        QueueOrStream::Stream(_) => Define::DeleteTopic(name),
    };
    call.define(define, MethodId::NONE).await.map_err(ApiError::for_path)?;
    no_content()
}

pub(super) async fn purge(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let name = call.name("queue")?;
    if let Some(QueueOrStream::Stream(_)) = find(&admin, &name).await? {
        return Err(ApiError::bad_request("queue.purge not supported by stream queues"));
    }
    call.define(Define::Purge(name), MethodId::NONE).await.map_err(ApiError::for_path)?;
    no_content()
}

/// Validates a declaration by the rules of `queue.declare`.
pub(super) fn parse_queue(
    vhost: &Name,
    name: &Name,
    fields: Fields<'_>,
    default_durable: bool,
    default_type: QueueType,
    ignored: OnIgnored<'_>,
) -> Result<Define, String> {
    let spec = QueueSpec {
        name: name.clone(),
        durable: fields.flag("durable")?.unwrap_or(default_durable),
        auto_delete: fields.flag("auto_delete")?.unwrap_or(false),
        ..QueueSpec::default()
    };
    let arguments = OwnedTable::read(fields, "arguments")?;
    let reader = ArgumentReader { queue: name, vhost, method: MethodId::NONE };
    let define = declare_queue(reader, spec, default_type, &arguments.table(), ignored);
    let define = define.map_err(|failure| failure.reason().to_owned())?;
    if define.declared_topic().is_some() {
        Name::topic(name).map_err(|error| error.to_string())?;
    }
    Ok(define)
}

fn queue_row(call: &Call, queue: &Queue) -> Value {
    let kind = if queue.is_quorum() { QueueType::Quorum } else { QueueType::Classic };
    // A queue can deliver a new message at once if it has a consumer, and no message waits for one.
    let capacity = if queue.consumers > 0 && queue.ready == 0 { 1.0 } else { 0.0 };
    let oldest_s = queue.oldest_age_ms.map(|age_ms| now_ms().saturating_sub(age_ms) / 1000);
    let mut row = json!({
        "name": queue.name,
        "vhost": queue.vhost,
        "type": kind.as_str(),
        "durable": queue.durable,
        "auto_delete": queue.auto_delete,
        "exclusive": queue.exclusive,
        "arguments": queue.declared_arguments,
        "node": queue.node,
        "state": "running",
        "consumers": queue.consumers,
        "consumer_capacity": capacity,
        "consumer_utilisation": capacity,
        "head_message_timestamp": oldest_s,
        "message_bytes": queue.payload_bytes.unwrap_or(queue.bytes),
        "memory": queue.bytes,
        "policy": queue.policy,
        "operator_policy": queue.operator_policy,
        "effective_policy_definition": queue.effective_policy,
    });
    if let Some((total, unacked)) = queue.payload_bytes.zip(queue.unacked_payload_bytes) {
        // Delayed and parked messages are not measured separately, so they count only beside ready ones.
        let ready = if queue.ready == 0 { 0 } else { total.saturating_sub(unacked) };
        row["message_bytes_ready"] = ready.into();
        row["message_bytes_unacknowledged"] = unacked.into();
    }
    if kind == QueueType::Quorum {
        let limits = [
            queue.delivery_limit.map(u64::from),
            row["effective_policy_definition"]["delivery-limit"].as_u64(),
        ];
        row["delivery_limit"] =
            limits.into_iter().flatten().min().map_or_else(|| "unlimited".into(), Value::from);
        row["messages_dlx"] = queue.parked.into();
        write_members(&mut row, &queue.node);
    }
    row["message_stats"] = message_stats(queue.counts, queue.rates);
    Depth::of_queue(queue).write(&mut row, sample_time(call));
    if queue.idle_ms >= IDLE_MS_MIN {
        let since = i64::try_from(now_ms().saturating_sub(queue.idle_ms)).ok();
        let since = since.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        row["idle_since"] = since.map(|time| time.strftime("%Y-%m-%dT%H:%M:%S%.3f+00:00").to_string()).into();
    }
    row
}

fn stream_row(call: &Call, topic: &Topic) -> Value {
    // A policy may have changed the limits in force. The declared ones are known on the topic's shard.
    let broker = &call.context.broker;
    let [vhost, name] = [&topic.vhost, &topic.name].map(|name| Name::new(name).unwrap_or_default());
    let declared =
        broker.has_vhost(&vhost).then(|| broker.admin().policies(&vhost).declared_retention(&name)).flatten();
    let spec =
        declared.unwrap_or_else(|| TopicSpec::stream(name, Some(topic.age_ms_max), Some(topic.bytes_max)));
    let arguments = broker.admin().stream_arguments(&vhost, &spec);
    let mut row = json!({
        "name": topic.name,
        "vhost": topic.vhost,
        "type": QueueType::Stream.as_str(),
        "durable": true,
        "auto_delete": false,
        "exclusive": false,
        "arguments": arguments,
        "node": topic.node,
        "state": "running",
        "consumers": topic.subscribers,
        "message_bytes": topic.bytes,
        "message_bytes_ready": topic.bytes,
        "message_bytes_unacknowledged": 0,
        "memory": topic.bytes,
        "policy": topic.policy,
        "operator_policy": topic.operator_policy,
        "effective_policy_definition": topic.effective_policy,
    });
    write_members(&mut row, &topic.node);
    row["message_stats"] = message_stats(topic.counts, topic.rates);
    Depth::of_stream(topic).write(&mut row, sample_time(call));
    row
}

/// Describes the replicas of a quorum queue or a stream. Its shard's owner is the only one that serves it.
fn write_members(row: &mut Value, node: &str) {
    row["leader"] = json!(node);
    row["members"] = json!([node]);
    row["online"] = json!([node]);
}

/// Returns the current time if the client asks for the history of depths.
fn sample_time(call: &Call) -> Option<u64> {
    call.query.get("lengths_age").map(|_| now_ms())
}
