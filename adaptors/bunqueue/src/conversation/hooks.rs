//! AddWebhook, ListWebhooks, RemoveWebhook and SetWebhookEnabled. What is sent, and when, is not decided here (`hook`).

use framegate_adaptor_api::Outbound;
use framegate_broker::{
    Access, JobChange, JobInfo, JobList, JobReply, JobRequest, Kind, Name, Principal, Request,
};
use uuid::Uuid;

use super::{Beside, Call, Conversation, Waiting};
use crate::clock::now_ms;
use crate::codec::{MapWriter, put_list_head, put_texts};
use crate::commands::{Op, Refusal};
use crate::hook::{EVENTS, HOOKS, Hook, Owner, changed, status, wrong_url};
use crate::job::ms;
use crate::limits::HOOKS_MAX;
use crate::news::begun;
use crate::reply::{ReqId, put_data, put_done, put_error};

const SECRET_BYTES_MAX: usize = 4096;
const EVENT_NAMES_MAX: usize = 100;

impl Conversation {
    /// The logged-in user and the vhost.
    fn identity(&self) -> Option<(&Principal, &Name)> {
        Some((self.principal.as_ref()?, self.hub.as_ref()?.vhost()))
    }

    /// Checks that the user may read the queue of a new webhook, and returns its owner.
    fn authorize_hook(&self, queue: Option<&str>) -> Result<Owner, Refusal> {
        let (principal, vhost) = self.identity().ok_or("Not authenticated")?;
        if let Some(queue) = queue {
            Name::new(queue)
                .and_then(|queue| principal.check(Access::Read, Kind::Queue, &queue, vhost))
                .map_err(|error| error.to_string())?;
        }
        let read_pattern = principal.read_pattern(vhost).ok_or("A webhook requires read permission")?;
        Ok(Owner { user: principal.name().to_string(), read_pattern: read_pattern.to_owned() })
    }

    /// The webhooks among `jobs` that the user manages.
    fn managed_hooks(&self, jobs: &[JobInfo]) -> Vec<Hook> {
        let Some((principal, vhost)) = self.identity() else { return Vec::new() };
        jobs.iter()
            .filter(|info| info.job.queue == HOOKS)
            .filter_map(|info| Hook::read(&info.frame))
            .filter(|hook| hook.is_managed_by(principal, vhost))
            .collect()
    }

    pub(super) fn hook(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let queue = Name::from_static(HOOKS);
        let (with, request) = match call.op {
            Op::AddWebhook => {
                if let Some(wrong) = wrong_url(fields.text("url").unwrap_or_default(), &self.guard) {
                    return Err(wrong.into());
                }
                let events = fields.texts("events")?.ok_or("events is required")?;
                if events.len() > EVENT_NAMES_MAX {
                    return Err(
                        format!("Too many webhook events: {} (max {EVENT_NAMES_MAX})", events.len()).into()
                    );
                }
                if let Some(bytes) =
                    fields.text("secret").map(str::len).filter(|bytes| *bytes > SECRET_BYTES_MAX)
                {
                    return Err(
                        format!("Webhook secret too long: {bytes} bytes (max {SECRET_BYTES_MAX})").into()
                    );
                }
                let wrong: Vec<&str> =
                    events.iter().copied().filter(|event| !EVENTS.contains(event)).collect();
                if !wrong.is_empty() {
                    let (wrong, valid) = (wrong.join(", "), EVENTS.join(", "));
                    return Err(format!("Invalid webhook event(s): {wrong}. Valid: {valid}").into());
                }
                let text = |name| fields.text(name).filter(|text| !text.is_empty()).map(str::to_owned);
                let hook = Hook {
                    id: Uuid::now_v7().to_string(),
                    url: text("url").unwrap_or_default(),
                    events: events.into_iter().map(str::to_owned).collect(),
                    queue: text("queue"),
                    secret: text("secret"),
                    created_ms: now_ms(),
                    enabled: true,
                    owner: Some(self.authorize_hook(text("queue").as_deref())?),
                };
                // first, how many there are
                (Beside::Hook(Box::new(hook)), JobRequest::Counts(queue))
            }
            Op::RemoveWebhook => {
                let id = Hook::job_id(fields.need_text("webhookId")?);
                (Beside::Nothing, JobRequest::Get(id))
            }
            Op::SetWebhookEnabled => {
                let id = Hook::job_id(fields.need_text("id")?);
                (Beside::Enabled(fields.is_truthy("enabled")), JobRequest::Get(id))
            }
            _ => {
                let (held_back, states) = (false, Vec::new());
                let list = JobList { queue, states, held_back, offset: 0, max: HOOKS_MAX, descending: false };
                (Beside::Nothing, JobRequest::List(list))
            }
        };
        let waiting = Waiting { op: call.op, with, told: begun(call.op, fields) };
        let id = self.in_progress.start(call.req_id, waiting, false);
        call.out.request(id, Request::internal_job(request));
        Ok(())
    }

    /// An answer on the way to the command's.
    pub(super) fn hooked(&mut self, req_id: &ReqId, waiting: &Waiting, reply: &JobReply, out: &mut Outbound) {
        let next = match (reply, &waiting.with) {
            (JobReply::Counts(counts), Beside::Hook(hook)) => {
                if counts.waiting >= u64::from(HOOKS_MAX) {
                    return put_error(req_id, &format!("Too many webhooks (max {HOOKS_MAX})"), out);
                }
                let job = hook.job().map(|job| JobRequest::Push(vec![job]));
                job.map(|request| (Beside::Hook(hook.clone()), request))
            }
            (JobReply::Jobs(jobs), _) if waiting.op == Op::ListWebhooks => {
                return put_hooks(req_id, &self.managed_hooks(jobs), out);
            }
            (JobReply::Jobs(jobs), with) => {
                let Some(mut hook) = self.managed_hooks(jobs).pop() else {
                    return put_error(req_id, "Webhook not found", out);
                };
                let change = match with {
                    Beside::Enabled(enabled) => {
                        hook.enabled = *enabled;
                        hook.frame().map(JobChange::Message)
                    }
                    _ => Ok(JobChange::Cancel),
                };
                let id = Hook::job_id(&hook.id);
                change.map(|change| (Beside::Hook(Box::new(hook)), JobRequest::Change(id, None, change)))
            }
            (JobReply::Pushed(_), Beside::Hook(hook)) => {
                changed();
                return put_data(req_id, out, |map| {
                    map.text("webhookId", &hook.id);
                    put_what(map, hook);
                });
            }
            (JobReply::Done, _) => {
                changed();
                return match waiting.op {
                    Op::RemoveWebhook => put_data(req_id, out, |map| map.bool("removed", true)),
                    _ => put_done(req_id, out),
                };
            }
            _ => return put_error(req_id, "Internal server error", out),
        };
        match next {
            Ok((with, request)) => {
                let waiting = Waiting { op: waiting.op, with, told: waiting.told.clone() };
                let number = self.in_progress.start(req_id, waiting, false);
                out.request(number, Request::internal_job(request));
            }
            Err(Refusal(text)) => put_error(req_id, &text, out),
        }
    }
}

fn put_what(map: &mut MapWriter<'_>, hook: &Hook) {
    map.text("url", &hook.url);
    put_texts(map.name("events"), hook.events.iter().map(String::as_str));
    map.text_or_nil("queue", hook.queue.as_deref());
    map.int("createdAt", ms(hook.created_ms));
}

/// All of them; secrets stay here.
fn put_hooks(req_id: &ReqId, hooks: &[Hook], out: &mut Outbound) {
    put_data(req_id, out, |map| {
        let buffer = map.name("webhooks");
        put_list_head(buffer, hooks.len());
        for hook in hooks {
            let status = status(&hook.id);
            let mut entry = MapWriter::begin(buffer);
            entry.text("id", &hook.id);
            put_what(&mut entry, hook);
            entry.int_or_nil("lastTriggered", status.sent_ms.map(ms));
            entry.int("successCount", ms(status.successes));
            entry.int("failureCount", ms(status.failures));
            entry.bool("enabled", hook.enabled);
            entry.end();
        }
        let mut stats = map.map("stats");
        stats.int("total", ms(hooks.len() as u64));
        stats.int("enabled", ms(hooks.iter().filter(|hook| hook.enabled).count() as u64));
        stats.end();
    });
}
