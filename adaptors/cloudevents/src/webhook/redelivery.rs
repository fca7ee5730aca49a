//! The requests that send a subscription's events again, or sooner.

use std::sync::Arc;

use framegate_adaptor_api::internal::task;
use framegate_broker::{Define, GroupStart, Offset, Reply};

use super::event_ref::EventRef;
use super::record::{Record, Status};
use super::service::{Webhooks, unavailable};
use crate::event::Location;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::source::group::{START_POSITIONS, parse_start};

/// The values of a replay's `until`, for error messages.
const END_POSITIONS: &str = "latest, a cursor, offset:N or an RFC 3339 time that is not before from";
const EVENT_REFS: &str = "the ref of an attempt or a dead letter, such as 12-345";

impl Webhooks {
    /// Sends the events between the parameters `from` and `until` again. Other events that are still owed stay so.
    /// Returns whether some may be missing.
    pub(super) async fn replay(&self, record: &Record, query: &Query) -> Result<bool, Problem> {
        let from = required(query, "from", START_POSITIONS)?;
        let from = parse_start(from).ok_or_else(|| query.invalid("from", START_POSITIONS))?;
        let until = query.get("until").map_or(Some(GroupStart::Latest), parse_start);
        let before = until.and_then(|until| position_after(from, until));
        let before = before.ok_or_else(|| query.invalid("until", END_POSITIONS))?;
        let replay =
            Define::ReplayGroup { topic: record.topic()?, group: record.group_name()?, from, before };
        Ok(self.define(replay).await?.is_start_lost())
    }

    /// Makes the events that wait for a retry due, and returns their number.
    pub(super) async fn retry_now(&self, record: &Record) -> Result<u64, Problem> {
        if record.status != Status::Active {
            let detail = format!("the subscription is {}; enable it first", record.status.name());
            return Err(Problem::new(409, record.status.name(), detail));
        }
        let reply =
            self.define(Define::RetryNow { topic: record.topic()?, group: record.group_name()? }).await?;
        self.end_pause(record.id());
        Ok(count_of(&reply))
    }

    /// Sends the event that the parameter `ref` names again.
    pub(super) async fn resend_event(&self, record: &Record, query: &Query) -> Result<(), Problem> {
        let event = EventRef::parse(required(query, "ref", EVENT_REFS)?);
        let event @ EventRef { topic_id, offset } = event.ok_or_else(|| query.invalid("ref", EVENT_REFS))?;
        refuse_disabled(record)?;
        self.prepare_resend(record).await?;
        let resend = Define::Resend { topic: record.topic()?, group: record.group_name()?, topic_id, offset };
        if count_of(&self.define(resend).await?) == 0 {
            let detail =
                format!("{event} is neither a dead letter nor a retained event of this subscription");
            return Err(Problem::new(404, "not_found", detail));
        }
        self.end_pause(record.id());
        Ok(())
    }

    /// Makes a subscription's dead letters pending again, and returns their number.
    pub(super) async fn resend_dead_letters(self: &Arc<Self>, record: &Record) -> Result<u64, Problem> {
        refuse_disabled(record)?;
        let dead_letters = self.dead_letters(record)?;
        let total = dead_letters.count().await?;
        if total == 0 {
            return Ok(0);
        }
        self.prepare_resend(record).await?;
        self.end_pause(record.id());
        // In its own task, the move is completed even if the client disconnects.
        let resend = task::run(async move { dead_letters.resend(total).await });
        Ok(resend.await.map_err(|_| unavailable())??)
    }
}

fn required<'a>(query: &'a Query, name: &'static str, expected: &str) -> Result<&'a str, Problem> {
    query
        .get(name)
        .ok_or_else(|| Problem::at(Location::Query(name), &format!("is required: expected {expected}")))
}

/// Returns the position that follows a replay's last event, or `None` if the range is evidently empty.
fn position_after(from: GroupStart, until: GroupStart) -> Option<GroupStart> {
    match (from, until) {
        (GroupStart::Offset(first), GroupStart::Offset(last)) if last < first => None,
        (GroupStart::Time(first), GroupStart::Time(last)) if last < first => None,
        (_, GroupStart::Earliest) => None,
        (_, GroupStart::Offset(last)) => Some(GroupStart::Offset(Offset(last.0.saturating_add(1)))),
        (_, GroupStart::Time(last)) => Some(GroupStart::Time(last.saturating_add(1))),
        (_, until) => Some(until),
    }
}

/// A disabled subscription would give up on the events at once.
fn refuse_disabled(record: &Record) -> Result<(), Problem> {
    match record.status {
        Status::Disabled { .. } => Err(Problem::new(
            409,
            "disabled",
            "the subscription is disabled; enable it before you resend its events",
        )),
        _ => Ok(()),
    }
}

fn count_of(reply: &Reply) -> u64 {
    if let Reply::Removed { messages } = reply { *messages } else { 0 }
}
