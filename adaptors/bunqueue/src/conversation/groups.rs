//! Commands for job groups.

use framegate_adaptor_api::Outbound;
use framegate_broker::{JobGroup, JobGroupChange, JobGroupInfo, JobRequest};

use super::{Beside, Call, Conversation, Waiting};
use crate::codec::Item;
use crate::commands::{Fields, Op, Refusal, check_group_id, checked_queue};
use crate::job::ms;
use crate::reply::{ReqId, put_data, put_done};

/// The TTL reported when no rate limit window is open.
const NO_RATE: i64 = -2;

impl Conversation {
    pub(super) fn group(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let queue = checked_queue(fields)?;
        if call.op == Op::GetGroupsJobsCount {
            self.ask(call, Beside::Nothing, false, JobRequest::CountGrouped(queue));
            return Ok(());
        }
        let group = match fields.item("groupId") {
            Some(Item::Text(id)) => check_group_id(id).map(|()| JobGroup::named(id))?,
            Some(_) => return Err("groupId must be a string".into()),
            None => return Err("groupId is required".into()),
        };
        let change = match call.op {
            Op::PauseGroup => JobGroupChange::Pause(true),
            Op::ResumeGroup => JobGroupChange::Pause(false),
            Op::SetGroupRateLimit => {
                JobGroupChange::Rate(Some((number(fields, "max")?, number(fields, "duration")?)))
            }
            Op::RemoveGroupRateLimit => JobGroupChange::Rate(None),
            Op::SetGroupConcurrency => JobGroupChange::Concurrency(Some(number(fields, "concurrency")?)),
            Op::RemoveGroupConcurrency => JobGroupChange::Concurrency(None),
            Op::RateLimitGroup => JobGroupChange::Rest(number(fields, "duration")?),
            _ => {
                let max_jobs = fields.lenient("maxJobs").and_then(|max| usize::try_from(max).ok());
                let with = max_jobs.map_or(Beside::Nothing, |max| Beside::Range(0, max));
                self.ask(call, with, false, JobRequest::Group(queue, group));
                return Ok(());
            }
        };
        self.ask(call, Beside::Nothing, false, JobRequest::ChangeGroup(queue, group, change));
        Ok(())
    }

    /// Replies to a command for which `returns_count` is true.
    pub(super) fn group_changed(req_id: &ReqId, waiting: &Waiting, count: u64, out: &mut Outbound) {
        match waiting.op {
            Op::PauseGroup | Op::ResumeGroup => {
                put_data(req_id, out, |map| map.bool("changed", count > 0));
            }
            Op::RemoveGroupRateLimit | Op::RemoveGroupConcurrency => {
                put_data(req_id, out, |map| map.int("removed", ms(count)));
            }
            Op::GetGroupsJobsCount => put_data(req_id, out, |map| map.int("count", ms(count))),
            _ => put_done(req_id, out),
        }
    }

    pub(super) fn group_shown(req_id: &ReqId, waiting: &Waiting, group: &JobGroupInfo, out: &mut Outbound) {
        let rules = &group.rules;
        put_data(req_id, out, |map| match waiting.op {
            Op::GetGroupActiveCount => map.int("count", ms(group.active)),
            Op::GetGroupConcurrency => map.int_or_nil("concurrency", rules.concurrency.map(ms)),
            Op::IsGroupPaused => map.bool("paused", rules.is_paused),
            Op::GetGroupRateLimitTtl => map.int("ttl", rest_ms(group, waiting)),
            Op::GetGroupRateLimit => match rules.rate {
                Some((max, per_ms)) => {
                    let mut limit = map.map("limit");
                    limit.int("max", ms(max));
                    limit.int("duration", ms(per_ms));
                    limit.end();
                }
                None => map.nil("limit"),
            },
            _ => map.int("count", ms(group.queued)),
        });
    }
}

/// Returns whether `op` is a group command that the broker answers with a count.
pub(super) fn counts(op: Op) -> bool {
    matches!(
        op,
        Op::GetGroupsJobsCount
            | Op::PauseGroup
            | Op::RateLimitGroup
            | Op::RemoveGroupConcurrency
            | Op::RemoveGroupRateLimit
            | Op::ResumeGroup
            | Op::SetGroupConcurrency
            | Op::SetGroupRateLimit
    )
}

/// Returns how long the group remains rate limited.
fn rest_ms(group: &JobGroupInfo, waiting: &Waiting) -> i64 {
    if let Some(rest_ms) = group.rest_ms {
        return ms(rest_ms);
    }
    match (group.window, &waiting.with) {
        (None, _) => NO_RATE,
        (Some((count, _)), Beside::Range(_, max)) if count < *max as u64 => 0,
        (Some((_, left_ms)), _) => ms(left_ms),
    }
}

/// Reads a required positive integer.
fn number(fields: &Fields<'_>, name: &str) -> Result<u64, Refusal> {
    match fields.positive(name, name)? {
        Some(number) => Ok(number.unsigned_abs()),
        None => Err(format!("{name} must be a positive safe integer").into()),
    }
}
