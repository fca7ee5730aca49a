//! Runs commands for one HTTP request, without a persistent broker connection.

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{Client, Outbound};
use framegate_broker::{BrokerError, Effect, JobFigures, JobReply, JobRequest, Reply, Request, RequestId};
use serde_json::{Value, json};

use crate::codec::{Item, put_json, whole};
use crate::commands::{Fields, Op};
use crate::conversation::Conversation;
use crate::reply::{ReqId, take_payloads};

pub(crate) struct Caller {
    client: Client,
    conversation: Conversation,
}

/// Builds the body of an error reply.
pub(crate) fn failure(error: &str) -> Value {
    json!({"ok": false, "error": error})
}

impl Caller {
    pub(crate) fn new(client: Client, mut conversation: Conversation) -> Self {
        conversation.set_principal(&client.principal);
        Self { client, conversation }
    }

    /// Runs a command. `fields` and the reply are MessagePack maps, as over TCP.
    pub(crate) async fn run(&mut self, op: Op, fields: BytesMut) -> Bytes {
        let mut out = Outbound::joined();
        if let Some(Item::Map(map)) = whole(&fields).map(|found| found.raw.item()) {
            self.conversation.start(op, &ReqId::default(), &Fields::of(map), &mut out);
        }
        drop(fields);
        while let Some((id, request)) = out.requests.pop() {
            let answer = self.ask(request).await;
            self.conversation.effect(Effect::Reply(id, answer), &mut out);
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
    pub(crate) async fn figures(&self) -> Result<JobFigures, BrokerError> {
        match self.client.call(Request::Job(Box::new(JobRequest::Figures))).await? {
            Reply::Job(JobReply::Figures(figures)) => Ok(*figures),
            _ => Ok(JobFigures::default()),
        }
    }

    async fn ask(&self, request: Request) -> Result<Reply, BrokerError> {
        match &request {
            Request::Job(job) if matches!(**job, JobRequest::Pull(_)) => self.pull(request).await,
            _ => self.client.call(request).await,
        }
    }

    /// Pulls on a temporary connection, so that dropping the future cancels the wait. Pulled jobs stay
    /// active.
    async fn pull(&self, request: Request) -> Result<Reply, BrokerError> {
        let (connection, mut outbox) = self.client.connect("bunqueue over HTTP")?;
        connection.submit(vec![(RequestId(1), request)]).await?;
        loop {
            for effect in outbox.recv().await.ok_or(BrokerError::Stopping)? {
                if let Effect::Reply(_, answer) = effect {
                    return answer;
                }
            }
        }
    }
}
