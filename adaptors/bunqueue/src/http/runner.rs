//! Runs commands for one HTTP request, without a persistent broker connection.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::connections::Tracked;
use framegate_adaptor_api::internal::LinkLeases;
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::{Client, Outbound, Warnings};
use framegate_broker::{
    BrokerError, Connection, ConnectionCommand, ConsumerId, Effect, JobId, JobInfo, JobPull, JobReply,
    JobRequest, JobStats, Reply, Request, RequestId, SentLease,
};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::budget::ResponseBudget;
use crate::adaptor::parse_fields;
use crate::codec::{Item, Raw, put_json};
use crate::commands::{Fields, Op};
use crate::handlers::{Handler, is_large_query};
use crate::limits::{HTTP_RESPONSE_BYTES_MAX, TRACED_JOBS_MAX};
use crate::reply::{ReqId, reply_json, take_payloads};
use crate::shutdown::stopped;

pub(crate) struct CommandRunner {
    client: Client,
    handler: Handler,
    budget: Arc<ResponseBudget>,
    /// Whether a large query has run, so that the response counts against `budget`.
    is_query: bool,
    /// The query permit, which limits how many large queries load their replies at once.
    permit: Option<OwnedSemaphorePermit>,
    /// The registry entry of a long poll.
    tracked: Option<Arc<Tracked>>,
    /// The pull whose jobs are waiting for [`finish`](Self::finish).
    pulled: Option<PullConnection>,
    /// Set if another gateway forwards the request.
    link: Option<LinkLeases>,
    /// The signal that ends a pull without jobs.
    stopping: Option<watch::Receiver<bool>>,
    warnings: Warnings,
    trace: Option<TraceContext<'static>>,
}

/// The temporary connection of a pull. Dropping it requeues the jobs, unless the response has them.
struct PullConnection {
    connection: Connection,
    consumer: ConsumerId,
    is_answered: bool,
}

impl Drop for PullConnection {
    fn drop(&mut self) {
        if !self.is_answered {
            self.connection.send(ConnectionCommand::CancelPulls(vec![self.consumer]));
        }
    }
}

/// Builds the body of an error reply.
pub(crate) fn failure(error: &str) -> Value {
    json!({"ok": false, "error": error})
}

/// Appends the member `warnings` to an encoded JSON object, without parsing the job in it.
fn with_warnings(body: String, warnings: &Warnings) -> String {
    match body.strip_suffix('}') {
        Some(members) if !warnings.as_slice().is_empty() => {
            format!("{members},\"warnings\":{}}}", json!(warnings.as_slice()))
        }
        _ => body,
    }
}

impl CommandRunner {
    pub(crate) fn new(client: Client, mut handler: Handler, budget: Arc<ResponseBudget>) -> Self {
        handler.set_principal(&client.principal);
        let link = LinkLeases::current();
        Self {
            client,
            handler,
            budget,
            is_query: false,
            permit: None,
            tracked: None,
            pulled: None,
            link,
            stopping: None,
            warnings: Warnings::default(),
            trace: None,
        }
    }

    /// Records the broker connection of a pull in `tracked`, so that operators see the two as one client.
    pub(crate) fn track(&mut self, tracked: Arc<Tracked>) {
        self.tracked = Some(tracked);
    }

    /// Ends an unanswered pull without jobs once `stopping` is set, while the broker can still requeue them.
    pub(crate) fn end_pull_at(&mut self, stopping: watch::Receiver<bool>) {
        self.stopping = Some(stopping);
    }

    /// Sets the warnings for the reply to a successful pull.
    pub(crate) fn set_warnings(&mut self, warnings: Warnings) {
        self.warnings = warnings;
    }

    /// Sets the trace context for the jobs that the request pushes.
    pub(crate) fn set_trace(&mut self, trace: Option<TraceContext<'_>>) {
        self.trace = trace.map(TraceContext::into_owned);
    }

    /// Runs a command. `fields` and the reply are MessagePack maps, as over TCP.
    pub(crate) async fn run(&mut self, op: Op, fields: BytesMut) -> Bytes {
        if is_large_query(op) && !self.is_query {
            (self.is_query, self.permit) = (true, self.budget.admit_query().await);
        }
        let mut out = Outbound::joined();
        if let Some(Item::Map(map)) = Raw::parse(&fields).map(Raw::item) {
            self.handler.start(op, &ReqId::default(), &Fields::new(map), &mut out);
        }
        drop(fields);
        while let Some((id, mut request)) = out.requests.pop() {
            self.add_trace(&mut request);
            let reply = self.call(request).await;
            self.handler.effect(Effect::Reply(id, reply), &mut out);
        }
        while self.handler.has_pending_work() {
            std::future::poll_fn(|cx| self.handler.poll_work(cx, &mut out)).await;
        }
        take_payloads(&mut out).pop().unwrap_or_default()
    }

    /// Returns whether a pull has taken jobs. They are requeued if the runner is dropped before `finish`.
    pub(crate) fn has_pulled_jobs(&self) -> bool {
        self.pulled.is_some()
    }

    /// Converts the final reply to a status and a JSON body. A failure gets the status `error_status`.
    pub(crate) fn finish(mut self, reply: &[u8], error_status: u16) -> (u16, Bytes) {
        if let Some(pull) = &mut self.pulled {
            pull.is_answered = true;
        }
        match reply_json(reply) {
            Ok(body) if !parse_fields(reply).is_truthy("ok") => (error_status, body.into()),
            // The command has already taken effect, so send its reply even if the response budget is
            // exhausted.
            Ok(body) if !self.is_query => (200, with_warnings(body, &self.warnings).into()),
            Ok(body) => self.budget.share(body).map(|body| (200, body)).unwrap_or_else(|| {
                let error = format!("Unread responses exceed {HTTP_RESPONSE_BYTES_MAX} bytes; retry later");
                (503, failure(&error).to_string().into())
            }),
            Err(body) => (error_status, body.into()),
        }
    }

    /// Like `run`, with the fields given as JSON.
    pub(crate) async fn run_json(&mut self, op: Op, fields: &Value) -> Bytes {
        let mut buffer = BytesMut::new();
        put_json(&mut buffer, fields);
        self.run(op, buffer).await
    }

    /// Fetches the statistics of all queues.
    pub(crate) async fn stats(&mut self) -> Result<JobStats, BrokerError> {
        match self.client.call(Request::Job(Box::new(JobRequest::Stats))).await? {
            Reply::Job(JobReply::Stats(stats)) => Ok(*stats),
            _ => Ok(JobStats::default()),
        }
    }

    /// Adds the trace context to pushed jobs. A repeating job gets none, because its trace would never end.
    fn add_trace(&self, request: &mut Request) {
        if let Some(trace) = &self.trace
            && let Request::Job(request) = request
            && let JobRequest::Push(jobs) = &mut **request
        {
            for job in jobs.iter_mut().take(TRACED_JOBS_MAX).filter(|job| job.options.repeat.is_none()) {
                job.frame = trace.apply(job.frame.clone());
            }
        }
    }

    async fn call(&mut self, request: Request) -> Result<Reply, BrokerError> {
        let Request::Job(job) = &request else { return self.client.call(request).await };
        match **job {
            JobRequest::Pull(JobPull { consumer, .. }) => {
                let stopping = self.stopping.clone();
                let stop = async move {
                    match stopping {
                        Some(stopping) => stopped(stopping).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    reply = self.pull(consumer, request) => reply,
                    () = stop => Ok(Reply::Job(JobReply::Pulled(Vec::new()))),
                }
            }
            // Unlike bunqueue's clients over TCP, an HTTP client gets no event that tells it of a failure.
            JobRequest::Wait(ref id, wait_ms) => {
                self.wait(Request::Job(Box::new(JobRequest::WaitOutcome(JobId::clone(id), wait_ms)))).await
            }
            _ => self.client.call(request).await,
        }
    }

    /// Runs a WaitJob request. The query permit is needed while the broker may be copying the result of a
    /// completed job, but must not be held for the whole long poll. It is released when a second request is
    /// answered, which shows that the broker has handled the first.
    async fn wait(&mut self, request: Request) -> Result<Reply, BrokerError> {
        let mut wait = std::pin::pin!(self.client.call(request));
        let barrier = Request::Job(Box::new(JobRequest::Peek(JobId::default())));
        tokio::select! {
            biased;
            reply = &mut wait => return reply,
            _ = self.client.call(barrier) => self.permit = None,
        }
        wait.await
    }

    /// Lets the server leave the attempts of `jobs` uncounted if the gateway that forwards the response fails.
    fn record_on_link(&self, jobs: &[JobInfo]) {
        let Some(link) = &self.link else { return };
        link.add(jobs.iter().filter_map(|info| {
            let vhost = self.client.vhost.clone();
            let id = JobId::clone(&info.job.id);
            Some(SentLease::Job { vhost, id, started_ms: info.active_ms? })
        }));
    }

    /// Pulls on a temporary connection, so that dropping the future cancels the wait. Pulled jobs stay
    /// active after `finish`.
    async fn pull(&mut self, consumer: ConsumerId, request: Request) -> Result<Reply, BrokerError> {
        let (connection, mut outbox) = self.client.connect("bunqueue over HTTP")?;
        if let Some(tracked) = &self.tracked {
            tracked.set_broker_connection(connection.id());
        }
        let mut pull = PullConnection { connection, consumer, is_answered: false };
        pull.connection.submit(vec![(RequestId(1), request)]).await?;
        loop {
            for effect in outbox.recv().await.ok_or(BrokerError::Stopping)? {
                if let Effect::Reply(_, reply) = effect {
                    if let Ok(Reply::Job(JobReply::Pulled(jobs))) = &reply
                        && !jobs.is_empty()
                    {
                        self.record_on_link(jobs);
                        self.pulled = Some(pull);
                    } else {
                        pull.is_answered = true;
                    }
                    return reply;
                }
            }
        }
    }
}
