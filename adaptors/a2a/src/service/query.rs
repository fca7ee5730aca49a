//! Routes requests to agent instances, and queries agents about their tasks.

use framegate_broker::{JobReply, JobRequest, Name, Publish, Reply, Request};
use serde_json::Value;
use tokio::time::timeout;

use super::Gateway;
use crate::agents::{Agent, request_queue};
use crate::clock::millis;
use crate::convert::RequestMetadata;
use crate::jsonrpc::{Call, Fault, Method};
use crate::limits::QUERY_TIMEOUT;
use crate::model::Version;
use crate::tasks::{ReplyContent, TaskRecord};
use crate::{document, queues};

/// Whether the agent has a consumer or a recent heartbeat.
pub(crate) async fn is_live(gateway: &Gateway, agent: &str) -> bool {
    let Ok(queue) = request_queue(agent) else { return false };
    gateway.agents.has_recent_heartbeat(agent)
        || consumers(gateway, queue.clone()).await.is_some_and(|count| count > 0)
        || has_worker(gateway, &queue).await
}

/// Returns whether a job worker is registered for `queue`. Workers poll, so they do not count as consumers.
async fn has_worker(gateway: &Gateway, queue: &str) -> bool {
    let reply = gateway.call_broker(Request::Job(Box::new(JobRequest::Workers))).await;
    let Ok(Reply::Job(JobReply::Workers(workers))) = reply else { return false };
    workers.iter().flat_map(|worker| &worker.queues).any(|name| **name == *queue)
}

/// Returns the number of consumers, or `None` if the queue does not exist.
async fn consumers(gateway: &Gateway, queue: Name) -> Option<u32> {
    let info =
        gateway.http.broker.admin().queries(&queues::principal(), &gateway.http.vhost).queue(&queue).await;
    info.ok().map(|info| info.consumers)
}

/// Selects the queue for a request: that of the instance handling the task if it still exists, otherwise
/// the agent's shared queue. An instance can only name queues under its agent's prefix.
pub(super) async fn select_queue(
    gateway: &Gateway,
    agent: &Agent,
    record: &TaskRecord,
) -> Result<Name, Fault> {
    let prefix = format!("a2a/agents/{}/", agent.name);
    if let Some(instance) = record.instance.as_ref().filter(|instance| instance.starts_with(&prefix)) {
        let instance = Name::declared(instance)?;
        if consumers(gateway, instance.clone()).await.is_some() {
            return Ok(instance);
        }
    } else if record.instance.is_some() {
        gateway.warn_ignored("replyto", "an instance queue must be under a2a/agents/NAME/");
    }
    Ok(request_queue(&agent.name)?)
}

/// Sends a transient request about a task. Returns `None` if the agent does not reply in time.
pub(super) async fn query_agent(
    gateway: &Gateway,
    agent: &Agent,
    record: &TaskRecord,
    method: Method,
    mut params: Value,
) -> Result<Option<ReplyContent>, Fault> {
    let queue = select_queue(gateway, agent, record).await?;
    if consumers(gateway, queue.clone()).await.is_none_or(|consumers| consumers == 0) {
        return Ok(None);
    }
    let version = if agent.supports(Version::V1) { Version::V1 } else { Version::V03 };
    params["id"] = record.agent_task_id().into();
    let (call, reply) = gateway.queries.register();
    let data = Call::write(&format!("\"{call}\""), method.name(version), &document::to_string(&params));
    let metadata = RequestMetadata {
        record,
        call: &call,
        method,
        version,
        message_id: None,
        extensions: None,
        trace: None,
    };
    let publish = queues::publish(queue, gateway.converter.request_to_frame(&metadata, &data)?);
    let publish = Publish { persistent: false, ttl_ms: Some(millis(QUERY_TIMEOUT)), ..publish };
    gateway.call_broker(Request::Publish(publish)).await?;
    Ok(timeout(QUERY_TIMEOUT, reply).await.ok().and_then(Result::ok))
}
