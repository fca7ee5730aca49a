//! Executes the commands of an authenticated client, independently of the transport.

mod consume;
mod control;
mod dashboard;
mod dispatch;
mod errors;
mod flows;
mod groups;
mod hello;
mod limits;
mod pending;
mod policy;
mod produce;
mod prometheus;
mod query;
mod retry;
mod schedules;
mod stats;
mod workers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
pub(crate) use dashboard::collections;
use framegate_adaptor_api::Outbound;
use framegate_broker::{BrokerError, ConsumerId, Effect, JobReply, JobRequest, Principal, Reply};
use futures_util::future::{BoxFuture, FutureExt as _};
pub(crate) use hello::VERSION;
pub(crate) use pending::is_large_query;
pub(crate) use prometheus::render as render_prometheus;
pub(crate) use stats::{JobSums, REASONS, hundredths};
pub(crate) use workers::is_active;

use self::pending::{Entry, InProgress, Pending, ReplyContext};
#[cfg(feature = "import")]
pub(crate) use self::{
    policy::{parse_dlq_config, parse_stall_config},
    produce::new_job,
    schedules::new_schedule,
};
use crate::codec::JobCodec;
use crate::commands::{CommandError, Fields, Op};
use crate::events::{self, Audience, Hub};
use crate::limits::OUTPUT_BYTES_MAX;
use crate::reply::{EventFilter, ReqId, put_error, put_job_event};
use crate::services::Services;
use crate::webhook::{WebhookCommand, WebhookResult};

/// Turns one client's commands into broker requests, and the broker's effects into replies and events.
pub(crate) struct Handler {
    services: Arc<Services>,
    codec: JobCodec,
    principal: Option<Principal>,
    in_progress: InProgress,
    event_filter: EventFilter,
    /// The webhook command in progress. Later commands wait for it, so that they observe its effect.
    webhook_call: Option<(ReqId, BoxFuture<'static, WebhookResult>)>,
    /// WaitJob results that are not encoded yet. One completion can answer many waits with the same result.
    deferred_results: VecDeque<(ReqId, Bytes)>,
    /// Whether the broker takes back the jobs of all unanswered pulls, so that no worker may get them.
    has_abandoned_pulls: bool,
}

impl Handler {
    pub(crate) fn new(services: Arc<Services>, codec: JobCodec) -> Self {
        Self {
            services,
            codec,
            principal: None,
            in_progress: InProgress::default(),
            event_filter: EventFilter::default(),
            webhook_call: None,
            deferred_results: VecDeque::new(),
            has_abandoned_pulls: false,
        }
    }

    pub(crate) fn set_principal(&mut self, principal: &Principal) {
        self.principal = Some(principal.clone());
    }

    /// Returns whether another command may be started.
    pub(crate) fn has_capacity(&self) -> bool {
        self.in_progress.has_capacity() && !self.has_pending_work()
    }

    /// Returns whether every command has been answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_progress.is_empty() && !self.has_pending_work()
    }

    /// Returns the consumers of the pulls whose replies have not arrived. No worker has seen their jobs.
    pub(crate) fn unanswered_pulls(&self) -> Vec<ConsumerId> {
        self.in_progress.unanswered_pulls()
    }

    /// Returns the jobs of the unanswered pulls to the broker. From now on, every pull is answered without jobs.
    pub(crate) fn abandon_pulls(&mut self, out: &mut Outbound) {
        self.has_abandoned_pulls = true;
        for consumer in self.unanswered_pulls() {
            out.abandon_pull(consumer);
        }
    }

    /// Starts a command. Its reply is written now, by `effect` or by `poll_work`.
    pub(crate) fn start(&mut self, op: Op, req_id: &ReqId, fields: &Fields<'_>, out: &mut Outbound) {
        if let Err(CommandError(message)) = self.try_start(op, req_id, fields, out) {
            put_error(req_id, &message, out);
        }
    }

    fn try_start(
        &mut self,
        op: Op,
        req_id: &ReqId,
        fields: &Fields<'_>,
        out: &mut Outbound,
    ) -> Result<(), CommandError> {
        fields.check_count()?;
        if let Some(command) = WebhookCommand::parse(op, fields)? {
            let principal = self.principal.clone().ok_or("Not authenticated")?;
            self.webhook_call =
                Some((req_id.clone(), self.services.webhooks.call(principal, command).boxed()));
            return Ok(());
        }
        let Self { codec, in_progress, services, .. } = self;
        dispatch::start(&mut Call { op, req_id, fields, out, codec, in_progress, hub: &services.hub })
    }

    /// Returns whether `poll_work` needs to be called.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.webhook_call.is_some() || !self.deferred_results.is_empty()
    }

    /// Writes one deferred reply. Call this only after earlier output has been sent.
    pub(crate) fn poll_work(&mut self, cx: &mut Context<'_>, out: &mut Outbound) -> Poll<()> {
        if let Some((req_id, result)) = self.deferred_results.pop_front() {
            query::reply_wait(&req_id, Some(Some(result)), out);
            return Poll::Ready(());
        }
        let Some((req_id, call)) = &mut self.webhook_call else { return Poll::Pending };
        match ready!(call.poll_unpin(cx)) {
            Ok(reply) => reply.write(req_id, out),
            Err(CommandError(message)) => put_error(req_id, &message, out),
        }
        self.webhook_call = None;
        Poll::Ready(())
    }

    /// Handles an effect from the broker. Job requests produce only replies.
    pub(crate) fn effect(&mut self, effect: Effect, out: &mut Outbound) {
        let Effect::Reply(id, result) = effect else { return };
        if let Ok(Reply::Job(JobReply::Event(event))) = &result {
            if self.event_filter.accepts(event) {
                put_job_event(&self.codec, event, out);
            }
        } else if let Some(entry) = self.in_progress.remove(id) {
            self.on_reply(entry, result, out);
        } else if let Ok(Reply::Job(JobReply::Count(count))) = result {
            self.in_progress.add_batch_count(count);
        }
    }

    fn on_reply(&mut self, entry: Entry, result: Result<Reply, BrokerError>, out: &mut Outbound) {
        let Entry { req_id, mut pending, started, .. } = entry;
        let Self { codec, in_progress, services, .. } = self;
        services.metrics.record(pending.op, started.elapsed());
        let reply = match result {
            Ok(Reply::Job(JobReply::Pulled(_))) if self.has_abandoned_pulls => JobReply::Pulled(Vec::new()),
            Ok(Reply::Job(reply)) => reply,
            Ok(_) => return put_error(&req_id, "Internal server error", out),
            Err(error) => return errors::reply_error(&req_id, &pending, &error, out),
        };
        // A refused subscription leaves the previous one and its filter in place.
        if let ReplyContext::Events(filter) = &mut pending.context {
            self.event_filter = std::mem::take(filter);
        }
        let Some((pending, reply)) = retry::advance(in_progress, &req_id, pending, reply, out) else {
            return;
        };
        if let (Some(event), Some(principal)) = (&pending.event, &self.principal) {
            events::emit_command_event(&services.hub, Audience::Actor(principal.clone()), event, &reply);
        }
        match reply {
            JobReply::Waited(Some(Some(result))) if out.len() >= OUTPUT_BYTES_MAX => {
                self.deferred_results.push_back((req_id, result));
            }
            reply if pending.op == Op::DashboardQueue => {
                dashboard::continue_page(in_progress, codec, &req_id, pending, reply, out);
            }
            reply => dispatch::complete(in_progress, codec, &services.metrics, &req_id, &pending, reply, out),
        }
    }
}

/// A command that is being started, with the connection state that it may use.
struct Call<'c, 'a> {
    op: Op,
    req_id: &'c ReqId,
    fields: &'c Fields<'a>,
    out: &'c mut Outbound,
    codec: &'c mut JobCodec,
    in_progress: &'c mut InProgress,
    hub: &'c Hub,
}

impl Call<'_, '_> {
    /// Submits the broker request whose reply answers the command.
    fn submit(&mut self, request: JobRequest) {
        self.submit_with(ReplyContext::None, request);
    }

    fn submit_with(&mut self, context: ReplyContext, request: JobRequest) {
        let event = if self.hub.is_active() { events::capture(self.op, self.fields) } else { None };
        self.in_progress.submit(self.req_id, Pending { op: self.op, context, event }, request, self.out);
    }
}
