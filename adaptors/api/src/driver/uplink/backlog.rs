//! Holds the effects that wait for output to be written, and limits the replies among them.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use framegate_broker::{Effect, JobReply, Reply};
use futures_util::stream::StreamExt as _;

use super::Uplink;
use crate::driver::limits::{REPLIES_WAITING_MAX, REPLY_BATCH_WEIGHT_MAX};
use crate::driver::port::Port;

/// Returns whether a request has caused an effect. The delivery window limits deliveries and job events.
pub(in crate::driver) fn is_reply(effect: &Effect) -> bool {
    !matches!(
        effect,
        Effect::Delivery(_)
            | Effect::Cancelled { .. }
            | Effect::Blocked(_)
            | Effect::Reply(_, Ok(Reply::Job(JobReply::Event(_))))
    )
}

/// Returns how much a batch counts towards `REPLIES_WAITING_MAX`.
fn weight(effects: &[Effect]) -> usize {
    let mut weight = 0;
    for effect in effects {
        weight += match effect {
            _ if !is_reply(effect) => 0,
            Effect::Confirmed { .. }
            | Effect::Refused { .. }
            | Effect::Reply(_, Ok(Reply::Done | Reply::Published(_) | Reply::Settled { .. })) => 1,
            Effect::Reply(_, Ok(Reply::Atomic(published))) => 1 + published.len(),
            _ => REPLY_BATCH_WEIGHT_MAX,
        };
    }
    weight.min(REPLY_BATCH_WEIGHT_MAX)
}

impl<P: Port> Uplink<P> {
    /// Moves effects to the backlog and returns whether it has too many replies.
    pub(in crate::driver) fn is_backlog_full(&mut self, cx: &mut Context<'_>) -> bool {
        if self.backlog.is_empty() {
            self.backlog_weight = 0;
        }
        while self.backlog_weight < REPLIES_WAITING_MAX
            && let Some(current) = &mut self.current
            && let Poll::Ready(Some(effects)) = current.effects.poll_next_unpin(cx)
        {
            self.backlog_weight += weight(&effects);
            self.backlog.push_back(effects);
        }
        self.backlog_weight >= REPLIES_WAITING_MAX
    }

    /// Puts back the rest of a batch, for the close that follows.
    pub(in crate::driver) fn return_effects(&mut self, rest: std::vec::IntoIter<Effect>) {
        let mut effects = Vec::new();
        effects.extend(rest);
        self.backlog.push_front(effects);
    }

    pub(super) fn pop_backlog(&mut self) -> Option<Vec<Effect>> {
        let effects = self.backlog.pop_front()?;
        self.backlog_weight = self.backlog_weight.saturating_sub(weight(&effects));
        if self.backlog.is_empty() {
            self.backlog = VecDeque::new();
        }
        Some(effects)
    }
}
