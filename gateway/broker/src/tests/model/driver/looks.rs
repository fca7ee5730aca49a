//! Looking without taking: a browse of a queue and the history of a topic, each answered before the next command.

use framegate_storage::Lsn;
use tokio::sync::oneshot;

use super::super::{Place, Queue};
use super::compare::text;
use super::life::Life;
use super::requests::{queue_name, topic_spec};
use crate::shard::{AnswerTo, Shard};
use crate::tests::scenarios::rig::name;
use crate::types::error::BrokerError;
use crate::types::group::{GroupStart, HistoryQuery};
use crate::types::ids::{ConnectionId, Offset, Seq};
use crate::types::request::{Browse, Reply};

impl Life {
    /// The answer to a question that goes to the core alone.
    pub(super) fn ask(&mut self, question: impl FnOnce(&mut Shard, AnswerTo)) -> Result<Reply, BrokerError> {
        let (reply, mut answer) = oneshot::channel();
        let core = &mut self.rig.core;
        core.next_call += 1;
        let call = core.next_call;
        core.calls.insert(call, reply);
        question(core, AnswerTo::Call(call));
        loop {
            if let Ok(answer) = answer.try_recv() {
                return answer;
            }
            self.rig.take_next();
        }
    }

    /// Messages of a queue, those included that somebody holds.
    pub(super) fn browse(
        &mut self,
        id: ConnectionId,
        queue: u64,
        max: u64,
        after: u64,
    ) -> Result<(), String> {
        let queue = queue_name(queue);
        let passed = |q: &std::rc::Rc<Queue>| {
            let last = q.messages.iter().take(after as usize).enumerate().last()?;
            Some((last.0 + 1, Seq(q.number(last.1)?)))
        };
        let passed = self.model.world.queues.get(&queue).and_then(passed);
        let after = passed.map(|p| p.1);
        let browse = Browse { queue: queue.clone(), after, max: max as u32, bytes_max: u64::MAX };
        let answer = self.ask(|core, to| core.browse(to, id, &name("/"), &browse));
        let known = self.model.world.queues.get(&queue);
        let Some(known) = known.filter(|q| q.owner.is_none_or(|owner| owner == id)) else {
            return if answer.is_err() { Ok(()) } else { Err(format!("{queue} was shown: {answer:?}")) };
        };
        let Ok(Reply::Browsed { messages, more }) = answer else {
            return Err(format!("{queue} is not shown: {answer:?}"));
        };
        let seen: Vec<_> = messages.iter().map(|m| (text(&m.frame), m.held, m.envelope.clone())).collect();
        let show = |m: &super::super::Message| (text(&m.frame), m.place != Place::Ready, m.shown());
        let left = &known.messages[passed.map_or(0, |p| p.0)..];
        let mut wanted: Vec<_> = left.iter().take(max as usize).map(show).collect();
        let mut is_more = left.len() > max as usize;
        if known.is_gated() {
            // what is not durable is not shown by a queue that delivers only that
            let least = left.iter().take_while(|m| self.model.is_certain(m)).count();
            let (least, most) = (least.min(max as usize), wanted.len());
            if !(least..=most).contains(&seen.len()) {
                return Err(format!("{queue} shows {seen:?}, not {least} to {most} of {wanted:?}"));
            }
            wanted.truncate(seen.len());
            is_more = more;
        }
        if seen != wanted || more != is_more {
            return Err(format!("{queue} shows {seen:?} and {more}, not {wanted:?}"));
        }
        self.model.met(if wanted.iter().any(|m| m.1) { "shown while held" } else { "browsed" });
        Ok(())
    }

    /// The last events of a topic, or those from its first on.
    pub(super) fn history(&mut self, topic: u64, max: u64, from: u64, at: u64) -> Result<(), String> {
        let topic = topic_spec(topic, false).name;
        // one that cannot be read before the open block is closed would be answered later
        if self.rig.core.encoder.count() > 0 {
            return Ok(());
        }
        let known = self.model.world.topics.get(&topic).map(|t| (t.first(), t.next));
        let from = match from % 4 {
            0 => GroupStart::Earliest,
            1 => GroupStart::Offset(Offset(known.map_or(0, |(first, next)| first + at % (next - first + 1)))),
            2 => GroupStart::Time(self.model.now.wall_ms.saturating_sub(at % 4000)),
            _ => GroupStart::Latest,
        };
        let max = max as u32;
        let query = HistoryQuery { topic: topic.clone(), from, before: None, until_ms: None, max };
        let answer = self.ask(|core, to| core.history(to, &name("/"), query));
        let Some(known) = self.model.world.topics.get(&topic) else {
            return if answer.is_err() { Ok(()) } else { Err(format!("{topic} was shown: {answer:?}")) };
        };
        let Ok(Reply::History(history)) = answer else {
            return Err(format!("no history of {topic}: {answer:?}"));
        };
        let skipped = super::super::place_of(known, &self.model, from) - known.first();
        let is_last = from == GroupStart::Latest;
        let durable = known.events.iter().filter(|at| self.model.is_shown(**at));
        let wanted = durable.skip(if is_last { 0 } else { skipped as usize });
        let mut wanted: Vec<_> = wanted.map(|at| text(&self.model.events[*at].frame)).collect();
        match is_last {
            true => drop(wanted.drain(..wanted.len().saturating_sub(max as usize))),
            false => wanted.truncate(max as usize),
        }
        let seen: Vec<_> = history.events.iter().map(|e| text(&e.frame)).collect();
        if seen != wanted {
            return Err(format!(
                "history of {topic} {seen:?}, not {wanted:?}, {:?}",
                Lsn(self.model.durable)
            ));
        }
        self.model.met("history");
        Ok(())
    }
}
