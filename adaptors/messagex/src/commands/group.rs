//! Handles GROUP_CONSUME: looks for the group, creates it if it is missing, and then joins it as a consumer.

use framegate_adaptor_api::internal::{WantedGroup, parse_distribution};
use framegate_adaptor_api::session::Held;
use framegate_broker::internal::RetrySettings;
use framegate_broker::{BrokerError, Consume, Member, Name, Reply};

use super::Call;
use super::topic_options::parse_group_start;
use crate::codec::put_failure;
use crate::errors::{Failure, truncated};
use crate::handler::Handler;
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::Key;

/// A GROUP_CONSUME that waits for its group.
#[derive(Debug)]
pub(crate) struct Joining {
    /// Taken when the lookup has been answered.
    group: Option<WantedGroup>,
    consume: Consume,
    member: Member,
}

impl Handler {
    pub(super) fn group_consume(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let payload = call.payload;
        let topic = Name::topic_or_pattern(payload.text_or_empty(Key::Topic))?;
        let name = Name::declared(payload.text_or_empty(Key::Group))?;
        if let Some(principal) = &self.principal {
            // A user who may not join must not create the group either.
            principal
                .check_group(&topic, &name, &self.vhost)
                .inspect_err(|error| call.out.report_refusal(error))?;
        }
        let start = parse_group_start(payload)?;
        let mut memory = Held::default();
        let filter = match self.parse_filter(payload, &mut memory, call.out)? {
            Some(filter) => filter.for_group(&topic).map_err(|reason| Failure::field("filter", reason))?,
            None => None,
        };
        let text = payload.text(Key::Distribution);
        let distribution = parse_distribution(text, filter.is_some()).map_err(|expected| {
            let given = truncated(text.unwrap_or_default());
            Failure::field("distribution", format_args!("must be {expected}, not '{given}'"))
        })?;
        let schedule = payload.raw(Key::ScheduleMs).unwrap_or("null");
        let schedule_ms = serde_json::from_str(schedule).map_err(|_| {
            let given = truncated(schedule);
            Failure::field(
                "scheduleMs",
                format_args!("must be an array of delays in milliseconds, not {given}"),
            )
        })?;
        let group = WantedGroup {
            retry: RetrySettings::new(payload.integer(Key::MaxAttempts).map(i64::unsigned_abs), schedule_ms)?,
            topic: topic.clone(),
            name: name.clone(),
            start,
            distribution,
            filter: filter.as_ref().map(|filter| filter.describe()).unwrap_or_default(),
            is_auto_ack: payload.flag(Key::AutoAck),
        };
        let member_name = payload.text(Key::Member).map(Name::declared).transpose()?;
        let member = Member { name: member_name, filter, ..Member::of(name) };
        // No command extends a lease. As in a queue, it lasts as long as the connection, whatever the group's default.
        let consume = Consume { lease_ms: Some(u64::MAX), ..self.add_consumer(call, topic)? };
        if let Some(consumer) = self.consumers.get_mut(consume.consumer) {
            consumer.memory = memory;
        }
        self.is_joining = true;
        let lookup = group.lookup();
        let joining = Box::new(Joining { group: Some(group), consume, member });
        self.request(call, lookup, Continuation::Joining(joining));
        Ok(())
    }

    /// Continues GROUP_CONSUME with the result of the group's lookup or creation.
    pub(crate) fn group_reply(
        &mut self,
        request_id: &str,
        mut joining: Box<Joining>,
        result: Result<Reply, BrokerError>,
        out: &mut Output<'_>,
    ) {
        if let Some(consumer) = self.consumers.get_mut(joining.consume.consumer) {
            consumer.is_start_lost = result.as_ref().is_ok_and(Reply::is_start_lost);
        }
        let define = match joining.group.take() {
            Some(group) => group.define_if_missing(result),
            None => result.map(|_| None),
        };
        self.is_joining = matches!(define, Ok(Some(_)));
        match define {
            Ok(Some(define)) => {
                let id = self.in_progress.add(request_id, Continuation::Joining(joining));
                out.request(id, define);
            }
            Ok(None) => {
                let Joining { consume, member, .. } = *joining;
                self.start_consumer(request_id, consume, Some(member), out);
            }
            Err(error) => {
                self.consumers.remove(joining.consume.consumer);
                put_failure(Some(request_id), &error.into(), out);
            }
        }
    }
}
