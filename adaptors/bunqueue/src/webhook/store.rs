//! Persists webhooks in the key-value store, and migrates those that 0.1.0 stored as jobs.

use std::collections::HashMap;

use framegate_adaptor_api::Client;
use framegate_adaptor_api::store::KvStore;
use framegate_broker::{
    BrokerError, Define, JobId, JobList, JobReply, JobRequest, Name, Query, Reply, Request,
};
use framegate_frame::Frame;

use super::{LEGACY_QUEUE, Webhook};
use crate::adaptor::ADAPTOR;
use crate::commands::CommandError;
use crate::limits::WEBHOOKS_MAX;

const WEBHOOK_PREFIX: &str = "webhook/";
/// Marks a legacy job as copied, so that a repeated migration cannot undo a later update or removal.
const MIGRATED_PREFIX: &str = "migrated/";

pub(super) struct WebhookStore {
    client: Client,
    store: KvStore,
}

impl WebhookStore {
    /// `client` must have access to internal queues.
    pub(super) fn new(client: Client) -> Self {
        Self { store: client.broker.kv_store(&client.vhost, ADAPTOR), client }
    }

    /// Migrates any legacy webhooks, then returns all webhooks.
    pub(super) async fn load(&self) -> Result<Vec<Webhook>, BrokerError> {
        self.migrate().await?;
        let mut webhooks = Vec::new();
        self.store
            .for_each(WEBHOOK_PREFIX, |entry| match serde_json::from_slice(&entry.value) {
                Ok(webhook) => webhooks.push(webhook),
                Err(error) => tracing::warn!(key = %entry.key, %error, "ignoring invalid job webhook"),
            })
            .await?;
        Ok(webhooks)
    }

    pub(super) async fn put(&self, webhook: &Webhook) -> Result<(), CommandError> {
        let value = serde_json::to_vec(webhook).map_err(|error| error.to_string())?;
        Ok(self.store.put(&key(&webhook.id), &value).await?)
    }

    pub(super) async fn delete(&self, id: &str) -> Result<(), BrokerError> {
        self.store.delete(&key(id)).await
    }

    /// Copies the legacy jobs, then deletes their queue. Each step can be repeated after a crash.
    async fn migrate(&self) -> Result<(), BrokerError> {
        let queue = Name::from_static(LEGACY_QUEUE);
        let stored = match self.client.call(Request::Query(Query::Queue(queue.clone()))).await {
            Ok(Reply::Queue(info)) => info.ready,
            Ok(_) | Err(BrokerError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        let jobs = self.list_jobs(&queue).await?;
        tracing::info!(%queue, records = jobs.len(), "moving job webhooks to the key-value store");
        for (id, frame) in &jobs {
            self.copy_job(id, frame).await?;
        }
        // A listing omits jobs whose body cannot be read. They get another chance at the next start.
        if (jobs.len() as u64) < stored {
            tracing::warn!(%queue, stored, read = jobs.len(), "keeping a queue with unreadable job webhooks");
            return Ok(());
        }
        self.client.call(Request::Job(Box::new(JobRequest::Obliterate(queue.clone())))).await?;
        let delete = Define::DeleteQueue { name: queue, if_unused: false, if_empty: false };
        self.client.call(Request::Define(delete)).await.map(drop)
    }

    async fn list_jobs(&self, queue: &Name) -> Result<HashMap<JobId, Frame>, BrokerError> {
        let mut jobs = HashMap::new();
        let mut offset = 0;
        loop {
            let list = JobList {
                queue: queue.clone(),
                states: Vec::new(),
                held_back: false,
                offset,
                max: WEBHOOKS_MAX,
                descending: false,
            };
            match self.client.call(Request::Job(Box::new(JobRequest::List(list)))).await? {
                Reply::Job(JobReply::Jobs(page)) if !page.is_empty() => {
                    offset += page.len() as u32;
                    jobs.extend(page.into_iter().map(|info| (info.job.id, info.frame)));
                }
                _ => return Ok(jobs),
            }
        }
    }

    async fn copy_job(&self, id: &str, frame: &Frame) -> Result<(), BrokerError> {
        let webhook = serde_json::from_slice::<Webhook>(frame.data()).ok();
        // The server has always generated UUIDs. Any other id could exceed the key size limit.
        let Some(webhook) = webhook.filter(|webhook| uuid::Uuid::parse_str(&webhook.id).is_ok()) else {
            tracing::warn!(queue = LEGACY_QUEUE, id, "discarding a job that is not a webhook");
            return Ok(());
        };
        let marker = format!("{MIGRATED_PREFIX}{}", webhook.id);
        if self.store.get(&marker).await?.is_none() {
            let mut batch = self.store.batch();
            batch.put(&key(&webhook.id), frame.data());
            batch.put(&marker, b"1");
            self.store.commit(&self.client.principal, batch).await?;
        }
        Ok(())
    }
}

fn key(id: &str) -> String {
    format!("{WEBHOOK_PREFIX}{id}")
}
