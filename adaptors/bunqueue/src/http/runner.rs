//! Runs commands for one HTTP request, without a persistent broker connection.

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{Client, Outbound};
use framegate_broker::{BrokerError, Effect, JobReply, JobRequest, JobStats, Reply, Request, RequestId};
use serde_json::{Value, json};

use crate::codec::{Item, Raw, put_json};
use crate::commands::{Fields, Op};
use crate::handlers::Handler;
use crate::reply::{ReqId, take_payloads};

pub(crate) struct CommandRunner {
    client: Client,
    handler: Handler,
}

/// Builds the body of an error reply.
pub(crate) fn failure(error: &str) -> Value {
    json!({"ok": false, "error": error})
}

impl CommandRunner {
    pub(crate) fn new(client: Client, mut handler: Handler) -> Self {
        handler.set_principal(&client.principal);
        Self { client, handler }
    }

    /// Runs a command. `fields` and the reply are MessagePack maps, as over TCP.
    pub(crate) async fn run(&mut self, op: Op, fields: BytesMut) -> Bytes {
        let mut out = Outbound::joined();
        if let Some(Item::Map(map)) = Raw::parse(&fields).map(Raw::item) {
            self.handler.start(op, &ReqId::default(), &Fields::new(map), &mut out);
        }
        drop(fields);
        while let Some((id, request)) = out.requests.pop() {
            let reply = self.call(request).await;
            self.handler.effect(Effect::Reply(id, reply), &mut out);
        }
        while self.handler.has_pending_work() {
            std::future::poll_fn(|cx| self.handler.poll_work(cx, &mut out)).await;
        }
        take_payloads(&mut out).pop().unwrap_or_default()
    }

    /// Like `run`, with the fields given as JSON.
    pub(crate) async fn run_json(&mut self, op: Op, fields: &Value) -> Bytes {
        let mut buffer = BytesMut::new();
        put_json(&mut buffer, fields);
        self.run(op, buffer).await
    }

    /// Fetches the statistics of all queues.
    pub(crate) async fn stats(&mut self) -> Result<JobStats, BrokerError> {
        match self.client.call(Request::Job(Box::new(JobRequest::Figures))).await? {
            Reply::Job(JobReply::Figures(stats)) => Ok(*stats),
            _ => Ok(JobStats::default()),
        }
    }

    async fn call(&mut self, request: Request) -> Result<Reply, BrokerError> {
        match &request {
            Request::Job(job) if matches!(**job, JobRequest::Pull(_)) => self.pull(request).await,
            _ => self.client.call(request).await,
        }
    }

    /// Pulls on a temporary connection, so that dropping the future cancels the wait. Pulled jobs stay
    /// active.
    async fn pull(&mut self, request: Request) -> Result<Reply, BrokerError> {
        let (connection, mut outbox) = self.client.connect("bunqueue over HTTP")?;
        connection.submit(vec![(RequestId(1), request)]).await?;
        loop {
            for effect in outbox.recv().await.ok_or(BrokerError::Stopping)? {
                if let Effect::Reply(_, reply) = effect {
                    return reply;
                }
            }
        }
    }
}
