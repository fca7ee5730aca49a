//! Moves the webhooks that 0.1.0 stored as jobs to the key-value store.

use std::collections::HashMap;

use framegate_adaptor_api::Client;
use framegate_adaptor_api::store::Record as _;
use framegate_broker::{BrokerError, Define, JobId, JobList, JobReply, JobRequest, Name, Reply, Request};
use framegate_frame::Frame;

use super::{LEGACY_QUEUE, Webhook};
use crate::limits::WEBHOOKS_MAX;

/// Marks a legacy job as copied, so that a repeated migration cannot undo a later update or removal.
const MIGRATED_PREFIX: &str = "migrated/";

/// Copies the legacy jobs, then deletes their queue. Each step can be repeated after a crash.
/// `client` must have access to internal queues.
pub(super) async fn migrate(client: &Client) -> Result<(), BrokerError> {
    let queue = Name::from_static(LEGACY_QUEUE);
    let stored = match client.queries().queue(&queue).await {
        Ok(info) => info.ready,
        Err(BrokerError::NotFound { .. }) => return Ok(()),
        Err(error) => return Err(error),
    };
    let jobs = list_jobs(client, &queue).await?;
    tracing::info!(%queue, records = jobs.len(), "moving job webhooks to the key-value store");
    for (id, frame) in &jobs {
        copy_job(client, id, frame).await?;
    }
    // A listing omits jobs whose body cannot be read. They get another chance at the next start.
    if (jobs.len() as u64) < stored {
        tracing::warn!(%queue, stored, read = jobs.len(), "keeping a queue with unreadable job webhooks");
        return Ok(());
    }
    client.call(Request::Job(Box::new(JobRequest::Obliterate(queue.clone())))).await?;
    let delete = Define::DeleteQueue { name: queue, if_unused: false, if_empty: false };
    client.call(Request::Define(delete)).await.map(drop)
}

async fn list_jobs(client: &Client, queue: &Name) -> Result<HashMap<JobId, Frame>, BrokerError> {
    let mut jobs = HashMap::new();
    let mut offset = 0;
    loop {
        let list = JobList {
            queue: queue.clone(),
            states: Vec::new(),
            include_paused: false,
            offset,
            max: WEBHOOKS_MAX,
            descending: false,
        };
        match client.call(Request::Job(Box::new(JobRequest::List(list)))).await? {
            Reply::Job(JobReply::Jobs(page)) if !page.is_empty() => {
                offset += page.len() as u32;
                jobs.extend(page.into_iter().map(|info| (info.job.id, info.frame)));
            }
            _ => return Ok(jobs),
        }
    }
}

async fn copy_job(client: &Client, id: &str, frame: &Frame) -> Result<(), BrokerError> {
    let webhook = serde_json::from_slice::<Webhook>(frame.data()).ok();
    // The server has always generated UUIDs. Any other id could exceed the key size limit.
    let Some(webhook) = webhook.filter(|webhook| uuid::Uuid::parse_str(&webhook.id).is_ok()) else {
        tracing::warn!(queue = LEGACY_QUEUE, id, "discarding a job that is not a webhook");
        return Ok(());
    };
    let store = client.broker.kv_store(&client.vhost, Webhook::NAMESPACE);
    let marker = format!("{MIGRATED_PREFIX}{}", webhook.id);
    if store.get(&marker).await?.is_none() {
        let mut batch = store.batch();
        batch.put(&format!("{}{}", Webhook::PREFIX, webhook.id), frame.data());
        batch.put(&marker, b"1");
        store.commit(&client.principal, batch).await?;
    }
    Ok(())
}
