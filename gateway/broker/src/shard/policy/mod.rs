//! Matches policy patterns in slices, so that the patterns of one vhost do not delay the others.
//!
//! Each vhost may spend a fixed amount of matching per *slice*, and a pass has three slices: its commands,
//! the commands that are waiting, and a *sweep*, which applies a changed policy to the existing objects.

mod matcher;

use std::collections::{BTreeSet, VecDeque};

use foldhash::HashMap;

pub(crate) use self::matcher::{Deferred, Matcher, Object, Outcomes};
use super::command::{Command, ReplyTo};
use super::ids::AnswerTo;
use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;
use crate::types::policy::{PolicyChange, PolicyKind, PolicySet};

/// An existing object that policies can apply to.
pub(crate) enum Target {
    Queue(QueueId),
    Exchange(Name),
    Topic(TopicId),
}

/// A policy change that is stored, but not yet applied to every object.
pub(crate) struct Sweep {
    pub(crate) vhost: Name,
    /// The policies that were added, replaced or deleted.
    pub(crate) changed: BTreeSet<(PolicyKind, Name)>,
    /// The new versions of those that were not deleted.
    pub(crate) added: PolicySet,
    pub(crate) remaining: VecDeque<Target>,
    /// The last topic that was added to `remaining`. Topics are added in batches, in name order.
    pub(crate) last_topic: Option<Name>,
    pub(crate) to: AnswerTo,
    pub(crate) had_policy: bool,
    /// The vhost's later changes. A sweep relies on the previous one being complete.
    pub(crate) queued: VecDeque<(PolicyChange, ReplyTo)>,
}

/// The matchers of the vhosts that have policies, and the work that continues in later passes.
#[derive(Default)]
pub(crate) struct PolicyWork {
    matchers: HashMap<Name, Matcher>,
    slice: u64,
    /// The commands of each vhost that has used up its slice, in order. The vhosts take turns.
    waiting: VecDeque<(Name, VecDeque<Command>)>,
    /// At most one per vhost. They take turns.
    sweeps: VecDeque<Sweep>,
}

impl PolicyWork {
    /// Returns whether no command can need matching or have to wait.
    pub(crate) fn is_unused(&self) -> bool {
        self.matchers.is_empty() && self.waiting.is_empty()
    }

    pub(crate) fn start_slice(&mut self) {
        self.slice += 1;
    }

    /// Returns the matcher of a vhost, or `None` if it has no policies.
    pub(crate) fn matcher(&mut self, vhost: &Name) -> Option<&mut Matcher> {
        let matcher = self.matchers.get_mut(vhost)?;
        matcher.enter_slice(self.slice);
        Some(matcher)
    }

    /// Tells a vhost's matcher that its policies have changed.
    pub(crate) fn on_policies_changed(&mut self, vhost: &Name, set: &PolicySet) {
        self.matchers.entry(vhost.clone()).or_default().on_policies_changed(set);
    }

    pub(crate) fn remove_matcher(&mut self, vhost: &Name) {
        self.matchers.remove(vhost);
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the waiting commands of a vhost, if it has any.
    pub(crate) fn waiting(&mut self, vhost: &Name) -> Option<&mut VecDeque<Command>> {
        self.waiting.iter_mut().find(|(other, _)| other == vhost).map(|(_, commands)| commands)
    }

    /// Makes a command the next one of its vhost, in a later slice.
    pub(crate) fn defer(&mut self, vhost: &Name, command: Command) {
        match self.waiting(vhost) {
            Some(commands) => commands.push_front(command),
            None => self.waiting.push_back((vhost.clone(), VecDeque::from([command]))),
        }
    }

    /// Returns the vhost whose waiting commands have their turn.
    pub(crate) fn next_turn(&self) -> Option<Name> {
        self.waiting.front().map(|(vhost, _)| vhost.clone())
    }

    pub(crate) fn end_turn(&mut self) {
        let unfinished = self.waiting.pop_front().filter(|(_, commands)| !commands.is_empty());
        self.waiting.extend(unfinished);
    }

    pub(crate) fn has_sweeps(&self) -> bool {
        !self.sweeps.is_empty()
    }

    pub(crate) fn sweep(&mut self, vhost: &Name) -> Option<&mut Sweep> {
        self.sweeps.iter_mut().find(|sweep| sweep.vhost == *vhost)
    }

    pub(crate) fn push_sweep(&mut self, sweep: Sweep) {
        self.sweeps.push_back(sweep);
    }

    pub(crate) fn pop_sweep(&mut self) -> Option<Sweep> {
        self.sweeps.pop_front()
    }

    pub(crate) fn take_sweep(&mut self, vhost: &Name) -> Option<Sweep> {
        self.sweeps.remove(self.sweeps.iter().position(|sweep| sweep.vhost == *vhost)?)
    }

    /// Returns how many patterns the current matchers have evaluated.
    #[cfg(test)]
    pub(crate) fn evaluations(&self) -> u64 {
        self.matchers.values().map(Matcher::evaluations).sum()
    }
}
