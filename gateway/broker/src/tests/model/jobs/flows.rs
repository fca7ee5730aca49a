//! Jobs that need others: what each is tied to, who waits for whom, and what a parent hears of its children.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::end::{Failure, note_failure, set_place};
use super::{Body, Done, JobNow, Model, note, ready};
use crate::types::flow::{ChildDeath, ChildOutcome, JobTies, NewTies};
use crate::types::ids::ConnectionId;
use crate::types::job::{JobId, JobPhase, JobReason, JobState};
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobInfo, JobReply, NewJob};

/// What a job is tied to.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ties {
    /// Whose child it is, and the queue of that one when it is known.
    pub(super) parent: Option<(JobId, Option<Name>)>,
    /// The queue in which the parent was found when the client named none.
    pub(super) authorized_queue: Option<Name>,
    pub(super) on_death: ChildDeath,
    pub(super) is_changed: bool,
    /// Children stand behind the others, in their order.
    pub(super) needs: Vec<(JobId, Need)>,
}

/// A job that another one needs.
#[derive(Debug, Clone, Default)]
pub(super) struct Need {
    pub(super) is_child: bool,
    pub(super) is_awaited: bool,
    pub(super) is_over: bool,
    pub(super) end: Option<(Name, ChildOutcome)>,
}

impl Ties {
    pub(super) fn waits(&self) -> bool {
        self.needs.iter().any(|(_, need)| need.is_awaited && !need.is_over)
    }

    pub(super) fn need(&self, id: &JobId) -> Option<&Need> {
        self.needs.iter().find(|(whom, _)| whom == id).map(|(_, need)| need)
    }

    pub(super) fn ids(&self, is_wanted: impl Fn(&Need) -> bool) -> Vec<JobId> {
        self.needs.iter().filter(|(_, need)| is_wanted(need)).map(|(id, _)| JobId::clone(id)).collect()
    }
}

impl JobNow {
    /// It has not ended, and nobody works on it.
    pub(super) fn is_free(&self) -> bool {
        self.job.phase.is_open() && self.attempt.is_none()
    }
}

impl Model {
    pub(super) fn ties_of(&self, id: &JobId) -> Ties {
        self.world.jobs.ties.get(id).map(|ties| (**ties).clone()).unwrap_or_default()
    }

    pub(super) fn ties_mut(&mut self, id: &JobId) -> &mut Ties {
        self.job_written();
        Rc::make_mut(self.jobs_mut().ties.entry(JobId::clone(id)).or_default())
    }

    /// What clients see of it.
    pub(crate) fn shown_ties(&self, id: &JobId) -> Option<JobTies> {
        let ties = self.world.jobs.ties.get(id)?;
        let (parent, parent_queue) = ties.parent.clone().unzip();
        Some(JobTies {
            parent,
            parent_queue: parent_queue.flatten(),
            on_death: ties.on_death,
            needs: ties.ids(|need| need.is_awaited),
            children: ties.ids(|need| need.is_child),
            is_changed: ties.is_changed,
        })
    }

    /// All of these jobs, or none.
    pub(super) fn push_flow(&mut self, connection: ConnectionId, jobs: &[NewJob]) -> Done {
        if jobs.iter().filter_map(|job| job.id.as_ref()).any(|id| self.world.jobs.all.contains_key(id)) {
            return Err("exists");
        }
        self.check_ties(jobs, true)?;
        let mut made = Vec::new();
        for job in jobs {
            match self.push_job(connection, job, None, true) {
                Ok(id) => made.push(id),
                Err(why) => {
                    made.iter().for_each(|id| self.remove_job(id));
                    self.met("a flow was refused half-way");
                    return Err(why);
                }
            }
        }
        self.met("a flow was made");
        for (job, id) in jobs.iter().zip(&made) {
            self.news(&job.queue, Some(id), &JobEventKind::Pushed);
        }
        let is_so = |info: &JobInfo, id: &JobId| {
            let now = &self.world.jobs.all[id];
            let frame = self.frame_of(now);
            info.job == now.job
                && info.state == self.job_state(now)
                && info.ties.as_deref() == self.shown_ties(id).as_ref()
                && frame.is_some_and(|frame| frame.as_bytes() == info.frame.as_bytes())
        };
        match &self.said {
            Some(JobReply::Jobs(said))
                if said.len() == made.len() && said.iter().zip(&made).all(|(info, id)| is_so(info, id)) =>
            {
                Ok(JobReply::Jobs(said.clone()))
            }
            _ => Err("other jobs"),
        }
    }

    /// What new jobs are tied to is there, or among them.
    pub(super) fn check_ties(&self, jobs: &[NewJob], in_flow: bool) -> Result<(), &'static str> {
        let is_known = |id: &JobId| {
            let is_own = jobs.iter().any(|job| job.id.as_ref() == Some(id));
            is_own || self.world.jobs.all.contains_key(id) || self.recent.gone.contains(id)
        };
        for ties in jobs.iter().map(|job| &job.ties) {
            if !ties.needs.iter().all(is_known) {
                return Err("no need");
            }
            if let (Some(parent), Some(queue), false) = (&ties.parent, &ties.parent_queue, in_flow)
                && self.linkable(parent)?.job.queue != *queue
            {
                return Err("elsewhere");
            }
        }
        Ok(())
    }

    pub(super) fn linkable(&self, id: &JobId) -> Result<&JobNow, &'static str> {
        let parent = self.world.jobs.all.get(id).ok_or("no parent")?;
        if parent.is_free() { Ok(parent) } else { Err("not linkable") }
    }

    /// A job as a need: it may be done already.
    pub(super) fn need_of(&self, id: &JobId) -> Need {
        let now = self.world.jobs.all.get(id).filter(|now| now.job.phase == JobPhase::Completed);
        let result = now.and_then(|now| Some((now.job.queue.clone(), now.job.result.clone()?)));
        let end = result.map(|(queue, result)| (queue, ChildOutcome::Result(result)));
        let is_gone = !self.world.jobs.all.contains_key(id) && self.recent.gone.contains(id);
        Need { is_over: now.is_some() || is_gone, end, ..Need::default() }
    }

    pub(super) fn ties_of_new(&self, new: &NewTies) -> Option<Ties> {
        if *new == NewTies::default() {
            return None;
        }
        let others = new.needs.iter().filter(|id| !new.children.contains(id));
        let need = |id: &JobId| {
            let (is_child, is_awaited) = (new.children.contains(id), new.needs.contains(id));
            (JobId::clone(id), Need { is_child, is_awaited, ..self.need_of(id) })
        };
        let unnamed = new.parent.as_ref().filter(|_| new.parent_queue.is_none());
        Some(Ties {
            authorized_queue: unnamed
                .and_then(|id| self.world.jobs.all.get(id))
                .map(|now| now.job.queue.clone()),
            parent: new.parent.clone().map(|id| (id, new.parent_queue.clone())),
            on_death: new.on_death,
            is_changed: false,
            needs: others.chain(&new.children).map(need).collect(),
        })
    }

    /// A new job is tied to that, and its parent to it.
    pub(super) fn tie(&mut self, id: &JobId, ties: Ties, in_flow: bool) {
        let parent = ties.parent.clone();
        *self.ties_mut(id) = ties;
        if let (Some((parent, Some(_))), false) = (parent, in_flow)
            && self.world.jobs.all.contains_key(&parent)
        {
            self.link(&parent, id);
            self.met("a job got one more child");
        }
    }

    pub(super) fn link(&mut self, parent: &JobId, child: &JobId) {
        let need = Need { is_child: true, is_awaited: true, ..self.need_of(child) };
        let is_open = !need.is_over;
        let ties = self.ties_mut(parent);
        ties.is_changed |= ties.need(child).is_none();
        ties.needs.retain(|(whom, _)| whom != child);
        ties.needs.push((JobId::clone(child), need));
        if is_open && self.world.jobs.all[parent].job.phase == JobPhase::Queued {
            self.make_dependent(parent);
        }
    }

    fn change_need(&mut self, who: &JobId, whom: &JobId, change: impl FnOnce(&mut Need)) {
        let new = self.need_of(whom);
        let ties = self.ties_mut(who);
        if ties.need(whom).is_none() {
            ties.is_changed = true;
            ties.needs.push((JobId::clone(whom), new));
        }
        if let Some((_, need)) = ties.needs.iter_mut().find(|(id, _)| id == whom) {
            change(need);
        }
    }

    /// A job that nobody has waits for others from now on.
    pub(super) fn make_dependent(&mut self, id: &JobId) {
        let (now_ms, number) = (self.now.wall_ms, self.uid());
        let Some((mut envelope, frame)) = self.take_body(id) else { return };
        let Some(now) = self.job_now(id) else { return };
        now.job.phase = JobPhase::Dependent;
        note(&mut now.job, JobState::Dependent, now_ms);
        set_place(&mut envelope, &now.job, 0);
        (envelope.expires_at_ms, envelope.ttl_ms) = (0, None);
        now.body = Body::Kept(Rc::new(envelope), frame, number);
        self.job_written();
    }

    /// A job that waits for nobody any more is queued.
    pub(super) fn release_dependent(&mut self, id: &JobId) {
        if self.ties_of(id).waits() {
            return;
        }
        let now_ms = self.now.wall_ms;
        let Some(now) = self.job_now(id).filter(|now| now.job.phase == JobPhase::Dependent) else { return };
        let run_ms = now.job.run_ms;
        let state = if run_ms > now_ms { JobState::Delayed } else { ready(&now.job) };
        note(&mut now.job, state, now_ms);
        self.queue_job(id, run_ms);
        self.met("a job waits for nobody any more");
    }

    /// A job was completed: those that need it hear of it.
    pub(super) fn need_met(&mut self, id: &JobId, queue: &Name, result: Option<&Bytes>) {
        let needs = |ties: &Ties| ties.need(id).is_some_and(|need| !need.is_over);
        let needing = self.world.jobs.ties.iter().filter(|(_, ties)| needs(ties));
        for who in needing.map(|(who, _)| JobId::clone(who)).collect::<Vec<_>>() {
            let end = result.map(|result| (queue.clone(), ChildOutcome::Result(result.clone())));
            self.change_need(&who, id, |need| (need.is_over, need.end) = (true, end));
            self.release_dependent(&who);
        }
    }

    /// Whoever its parent will be finds it done, though it is to be removed.
    pub(super) fn is_early(&self, id: &JobId) -> bool {
        let parent = self.ties_of(id).parent;
        parent.is_some_and(|(id, queue)| queue.is_none() && !self.world.jobs.all.contains_key(&id))
    }

    /// Somebody waits for it, or did until another one had died.
    pub(super) fn is_needed(&self, id: &JobId) -> bool {
        self.world.jobs.ties.values().any(|ties| ties.need(id).is_some_and(|need| !need.is_over))
    }

    /// Nobody asks what the children of a job came to once it has ended.
    pub(super) fn forget_ends(&mut self, id: &JobId) {
        let has_ended = self.world.jobs.all.get(id).is_some_and(|now| !now.job.phase.is_open());
        if let Some(ties) = self.jobs_mut().ties.get_mut(id).filter(|_| has_ended) {
            Rc::make_mut(ties).needs.iter_mut().for_each(|(_, need)| need.end = None);
        }
    }

    /// A job is dead, and with it its parent and the parent of that one, if its terms say so.
    pub(super) fn bury_job(&mut self, id: &JobId, began_ms: Option<u64>, remove: bool) {
        let Some(now) = self.world.jobs.all.get(id) else { return };
        let (queue, ties) = (now.job.queue.clone(), self.ties_of(id));
        let error = now.job.failures.last().and_then(|failure| failure.error.clone());
        self.bury_alone(id, began_ms, remove);
        self.child_died(id, &queue, &ties, error);
    }

    /// A parent hears of a dead child as the child's terms say.
    pub(super) fn child_died(&mut self, id: &JobId, queue: &Name, ties: &Ties, error: Option<Arc<str>>) {
        let Some((parent, named_queue)) = &ties.parent else { return };
        let Some(now) = self.world.jobs.all.get(parent).filter(|parent| parent.is_free()) else { return };
        let (remove, home) = (now.job.terms.remove_on_fail, now.job.queue.clone());
        let authorized = [Some(queue), named_queue.as_ref(), ties.authorized_queue.as_ref()];
        if self.ties_of(parent).need(id).is_none() && !authorized.contains(&Some(&home)) {
            return;
        }
        let error = error.unwrap_or_else(|| Arc::from("unknown error"));
        match ties.on_death {
            ChildDeath::Unheard => return self.met("a parent did not hear of a death"),
            ChildDeath::FailsParent => {
                let failure = Failure::of(JobReason::Discarded, &format!("Child job {id} failed: {error}"));
                let now_ms = self.now.wall_ms;
                if let Some(parent) = self.job_now(parent) {
                    note_failure(&mut parent.job, &failure, None, false, now_ms);
                }
                self.met("a parent died of its child");
                self.bury_job(parent, None, remove);
                let died = JobEventKind::Failed { error: failure.error, is_final: true };
                return self.news(&home, Some(parent), &died);
            }
            ChildDeath::FreesParent => {
                let end = Some((queue.clone(), ChildOutcome::Death(error)));
                self.change_need(parent, id, |need| (need.is_over, need.end) = (true, end));
                self.ties_mut(parent).needs.iter_mut().for_each(|(_, need)| need.is_awaited = false);
                self.met("a parent went on without its children");
            }
            ChildDeath::Excused | ChildDeath::Forgotten => {
                let is_told = ties.on_death == ChildDeath::Excused;
                let end = is_told.then(|| (queue.clone(), ChildOutcome::Excused(error)));
                self.change_need(parent, id, |need| {
                    (need.is_over, need.is_awaited, need.end) = (true, false, end);
                });
                self.met(if is_told { "a child was excused" } else { "a child was forgotten" });
            }
        }
        self.release_dependent(parent);
    }
}
