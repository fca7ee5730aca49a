//! Validates browse and history queries. Each completes before the next command.

use framegate_storage::Lsn;
use tokio::sync::oneshot;

use super::super::{MessageStatus, Queue};
use super::compare::text;
use super::requests::{queue_name, topic_spec};
use super::simulation::Simulation;
use crate::destination::Authorized;
use crate::shard::Shard;
use crate::shard::command::Task;
use crate::shard::ids::{AnswerTo, DETACHED};
use crate::tests::scenarios::rig::name;
use crate::types::error::BrokerError;
use crate::types::group::{GroupStart, HistoryQuery};
use crate::types::history::EventRemoval;
use crate::types::ids::{ConnectionId, Offset, Seq};
use crate::types::request::{Browse, Reply};

impl Simulation {
    /// Runs a query on the shard only and returns its reply, which must be held back until the log is durable.
    pub(super) fn call(&mut self, query: impl FnOnce(&mut Shard, AnswerTo)) -> Result<Reply, BrokerError> {
        let (reply, mut response) = oneshot::channel();
        let shard = &mut self.rig.shard;
        let to = shard.register_call(reply);
        let before = shard.log().last_lsn();
        query(shard, to);
        loop {
            if let Ok(response) = response.try_recv() {
                assert!(before <= self.rig.shard.log().durable_lsn(), "{response:?} has no gate");
                return response;
            }
            if let Some(response) = self.rig.shard.take_gated_reply(to) {
                return response;
            }
            self.rig.handle_next_command();
        }
    }

    /// Validates a browse of up to `max` messages, after skipping the first `after`. Leased messages are
    /// included.
    pub(super) fn browse(
        &mut self,
        id: ConnectionId,
        queue: u64,
        max: u64,
        after: u64,
    ) -> Result<(), String> {
        let queue = queue_name(queue);
        let skipped = |q: &std::rc::Rc<Queue>| {
            let (index, last) = q.messages.iter().take(after as usize).enumerate().last()?;
            Some((index + 1, Seq(q.seq_of(last)?)))
        };
        let skipped = self.model.state.queues.get(&queue).and_then(skipped);
        let after = skipped.map(|(_, seq)| seq);
        let browse = Browse { queue: queue.clone(), after, max: max as u32, bytes_max: u64::MAX };
        let response = self.call(|shard, to| shard.browse(to, id, &name("/"), &browse));
        let modelled = self.model.state.queues.get(&queue);
        let Some(modelled) = modelled.filter(|q| q.owner.is_none_or(|owner| owner == id)) else {
            return if response.is_err() {
                Ok(())
            } else {
                Err(format!("{queue} should be inaccessible: {response:?}"))
            };
        };
        let Ok(Reply::Browsed { messages, more }) = response else {
            return Err(format!("browsing {queue} failed: {response:?}"));
        };
        let actual: Vec<_> =
            messages.iter().map(|m| (text(&m.frame), m.held, modelled.comparable(&m.envelope))).collect();
        let summarize = |m: &super::super::Message| {
            (text(&m.frame), m.status != MessageStatus::Ready, m.delivered_envelope())
        };
        let remaining = &modelled.messages[skipped.map_or(0, |(count, _)| count)..];
        let mut expected: Vec<_> = remaining.iter().take(max as usize).map(summarize).collect();
        let mut has_more = remaining.len() > max as usize;
        if modelled.is_gated() {
            // A `deliver_durable` queue hides messages that are not durable yet.
            let min_len = remaining.iter().take_while(|m| self.model.must_be_visible(m)).count();
            let min_len = min_len.min(max as usize);
            let max_len = expected.len();
            if !(min_len..=max_len).contains(&actual.len()) {
                return Err(format!(
                    "{queue} shows {actual:?}, expected {min_len} to {max_len} of {expected:?}"
                ));
            }
            expected.truncate(actual.len());
            has_more = more;
        }
        if actual != expected || more != has_more {
            return Err(format!("{queue} shows {actual:?} (more: {more}), expected {expected:?}"));
        }
        self.model.record_coverage(if expected.iter().any(|(_, held, _)| *held) {
            "browsed while leased"
        } else {
            "browsed"
        });
        Ok(())
    }

    /// Removes a few of a topic's recent offsets, or all its events if there are no `picks`.
    pub(super) fn remove_events(&mut self, topic: u64, picks: &[u64]) -> Result<(), String> {
        let topic = topic_spec(topic, false).name;
        let next = self.model.state.topics.get(&topic).map_or(0, |topic| topic.next);
        let offsets: Vec<u64> = picks.iter().map(|pick| next.saturating_sub(pick % 8)).collect();
        let offsets = Some(offsets).filter(|offsets| !offsets.is_empty());
        let expected = self.model.remove_events(&topic, offsets.as_deref());

        let offsets = offsets.map(|offsets| offsets.into_iter().map(Offset).collect());
        let removal = Authorized::unchecked(EventRemoval::new(topic.clone(), offsets, false));
        let shard = &mut self.rig.shard;
        let to = shard.register_call(oneshot::channel().0);
        shard.task(to, DETACHED, &name("/"), Task::RemoveEvents(removal));
        let stored = shard.topology().topic("/", &topic).and_then(|id| shard.logged().topic(id));
        match stored.map(|stored| stored.entries.iter().count()) {
            actual if actual == expected => Ok(()),
            actual => Err(format!("{topic} has {actual:?} events after a removal, expected {expected:?}")),
        }
    }

    /// Validates a history query. `from` selects the kind of start position, and `at` its offset or time.
    pub(super) fn history(&mut self, topic: u64, max: u64, from: u64, at: u64) -> Result<(), String> {
        let topic = topic_spec(topic, false).name;
        // Skip the query while a block is open, because the shard may defer its reply until the block is
        // closed.
        if self.rig.shard.log().open_records() > 0 {
            return Ok(());
        }
        let modelled = self.model.state.topics.get(&topic).map(|t| (t.first(), t.next));
        let from = match from % 4 {
            0 => GroupStart::Earliest,
            1 => GroupStart::Offset(Offset(
                modelled.map_or(0, |(first, next)| first + at % (next - first + 1)),
            )),
            2 => GroupStart::Time(self.model.now.wall_ms.saturating_sub(at % 4000)),
            _ => GroupStart::Latest,
        };
        let max = max as u32;
        let query = HistoryQuery { topic: topic.clone(), from, before: None, until_ms: None, max };
        let response = self.call(|shard, to| shard.history(to, &name("/"), query));
        let Some(modelled) = self.model.state.topics.get(&topic) else {
            return if response.is_err() {
                Ok(())
            } else {
                Err(format!("{topic} should be inaccessible: {response:?}"))
            };
        };
        let Ok(Reply::History(history)) = response else {
            return Err(format!("expected the history of {topic}: {response:?}"));
        };
        let start = super::super::start_offset(modelled, &self.model, from);
        let skipped = modelled.offsets.partition_point(|offset| *offset < start);
        let from_latest = from == GroupStart::Latest;
        let durable = modelled.events.iter().filter(|at| self.model.is_visible(**at));
        let expected = durable.skip(if from_latest { 0 } else { skipped });
        let mut expected: Vec<_> = expected.map(|at| text(&self.model.events[*at].frame)).collect();
        match from_latest {
            true => drop(expected.drain(..expected.len().saturating_sub(max as usize))),
            false => expected.truncate(max as usize),
        }
        let actual: Vec<_> = history.events.iter().map(|e| text(&e.frame)).collect();
        if actual != expected {
            return Err(format!(
                "history of {topic} {actual:?}, expected {expected:?} at durable {:?}",
                Lsn(self.model.durable)
            ));
        }
        self.model.record_coverage("history");
        Ok(())
    }
}
