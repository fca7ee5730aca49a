//! What the broker chose of jobs, and all of them beside the model's.

use super::super::jobs::JobNow;
use super::jobs::{JobCommand, JobWord};
use super::life::Life;
use crate::shard::DETACHED;
use crate::tests::scenarios::rig::{Peer, name};
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::job::{JobId, JobPhase};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{
    Effect, JobEventKind, JobInfo, JobList, JobReply, JobRequest, JobWatch, Reply, Request,
};

const PHASES: [JobPhase; 4] = [JobPhase::Queued, JobPhase::Completed, JobPhase::Failed, JobPhase::Dependent];

impl Life {
    pub(super) fn perform_job(&mut self, peer: u64, command: &JobCommand) -> Result<(), String> {
        if command.word == JobWord::List {
            return self.list_jobs(&command.queue());
        }
        // the ordinary ones are what they are declared as
        let queue = command.queue();
        let is_ordinary = !matches!(queue.as_str(), "work" | "tasks");
        if is_ordinary && !self.model.world.queues.contains_key(&queue) {
            return Ok(());
        }
        self.messages += 1;
        let request = Request::Job(Box::new(command.request(&self.model, self.messages)));
        let peer = &mut self.peers[peer as usize];
        let (id, request_id) = (peer.id, self.rig.send(peer, vec![request.clone()])[0]);
        self.model.said = self.said(id, request_id);
        self.model.request(id, request_id, &request);
        self.model.said = None;
        Ok(())
    }

    /// What was answered to a request, though nobody may have heard it yet.
    fn said(&self, id: ConnectionId, request: RequestId) -> Option<JobReply> {
        let connection = self.rig.core.connections.get(&id)?;
        let effects = connection.out.iter().chain(connection.gated.iter().map(|gated| &gated.1));
        effects.into_iter().find_map(|effect| match effect {
            Effect::Reply(of, Ok(Reply::Job(reply))) if *of == request => Some(reply.clone()),
            _ => None,
        })
    }

    /// Ids that were made, and times that were left to chance.
    pub(super) fn adopt_jobs(&mut self) -> Result<(), String> {
        let queues: Vec<Name> = self.model.world.jobs.queues.keys().cloned().collect();
        for queue in queues {
            let unnamed = self.model.unnamed_of(&queue);
            if unnamed.is_empty() {
                continue;
            }
            let core = &self.rig.core;
            let id = core.editor.current().queue("/", &queue).ok_or(format!("{queue} is not there"))?;
            let jobs = &core.durable.jobs;
            let mut all: Vec<_> =
                jobs.list(id, JobPhase::Queued, None).filter_map(|one| jobs.listed(id, one)).collect();
            // a message that is pulled becomes a job when the pull is judged
            let is_known = |id: &JobId| self.model.world.jobs.all.contains_key(id);
            all.retain(|entry| !entry.job.is_passing && !is_known(&entry.job.id));
            all.sort_by_key(|entry| entry.place.1);
            if all.len() != unnamed.len() {
                return Err(format!("{queue} has {} new jobs, not {}", all.len(), unnamed.len()));
            }
            for (unnamed, entry) in unnamed.iter().zip(&all) {
                self.model.name_job(unnamed, &entry.job.id);
            }
        }
        let jobs = &self.rig.core.durable.jobs;
        self.model.adopt_gone(|id| jobs.find(&name("/"), id).is_some())?;
        let chosen = |(id, now): (&JobId, &std::rc::Rc<JobNow>)| now.chosen.map(|_| JobId::clone(id));
        let chosen: Vec<JobId> = self.model.world.jobs.all.iter().filter_map(chosen).collect();
        for id in chosen {
            // one that went on at once may be done, and gone, by now
            let entry = self.rig.core.durable.jobs.get(&name("/"), &id);
            let run_ms = entry.map_or(self.rig.now.wall_ms, |entry| entry.job.run_ms);
            self.model.adopt_wait(&id, run_ms)?;
        }
        Ok(())
    }

    /// Somebody watches the jobs of all queues.
    pub(super) fn watch_jobs(&mut self) {
        let mut watcher = self.rig.connect();
        self.model.connect(watcher.id);
        let watch = JobRequest::Watch(Some(JobWatch::default()));
        self.rig.send(&mut watcher, vec![Request::Job(Box::new(watch))]);
        self.watcher = Some(watcher);
    }

    /// What was heard of jobs is what happened to them.
    pub(super) fn judge_news(&mut self) -> Result<(), String> {
        let effects = self.watcher.as_mut().map(Peer::effects).unwrap_or_default();
        for effect in effects {
            if let Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) = effect
                && !matches!(event.kind, JobEventKind::Aside(_))
            {
                self.model.accept_news(&event)?;
            }
        }
        Ok(())
    }

    /// What is known of each job.
    pub(super) fn compare_jobs(&self) -> Result<(), String> {
        let (core, known) = (&self.rig.core, &self.model.world.jobs);
        for (id, now) in &known.all {
            let entry = core.durable.jobs.get(&name("/"), id).ok_or(format!("there is no job {id}"))?;
            if entry.job != now.job {
                return Err(format!("job\n{:?}, not\n{:?}", entry.job, now.job));
            }
        }
        let homes: Vec<_> = core.durable.jobs.queues().collect();
        let count = |queue| PHASES.map(|phase| core.durable.jobs.count(queue, phase)).iter().sum::<u64>();
        let count: u64 = homes.into_iter().map(count).sum();
        if count != known.all.len() as u64 {
            return Err(format!("{count} jobs, not {}", known.all.len()));
        }
        Ok(())
    }

    /// Jobs of a queue as clients see them.
    pub(super) fn list_jobs(&mut self, queue: &Name) -> Result<(), String> {
        let list = JobList {
            queue: queue.clone(),
            states: Vec::new(),
            held_back: false,
            offset: 0,
            max: u32::MAX,
            descending: false,
        };
        let principal = Principal::unrestricted(name("test"));
        let answer =
            self.ask(|core, to| core.job(to, DETACHED, &name("/"), JobRequest::List(list), &principal, &[]));
        let Ok(Reply::Job(JobReply::Jobs(jobs))) = answer else {
            return Err(format!("no jobs of {queue}: {answer:?}"));
        };
        let wanted = self.model.world.jobs.all.values().filter(|now| now.job.queue == *queue).count();
        if jobs.len() != wanted || !jobs.is_sorted_by_key(|info| info.job.created_ms) {
            return Err(format!("{queue} has {} jobs, not {wanted}", jobs.len()));
        }
        for info in &jobs {
            let now = self.model.world.jobs.all.get(&info.job.id).ok_or(format!("{info:?} is not known"))?;
            let JobInfo { job, state, frame, ties, .. } = info;
            let known_ties = self.model.shown_ties(&job.id);
            if ties.as_deref() != known_ties.as_ref() {
                return Err(format!("{} is tied to {ties:?}, not {known_ties:?}", job.id));
            }
            let known = (&now.job, self.model.job_state(now), self.model.frame_of(now));
            if (job, *state, Some(frame.as_bytes()))
                != (known.0, known.1, known.2.as_ref().map(|f| f.as_bytes()))
            {
                return Err(format!("{info:?}, not {known:?}"));
            }
        }
        self.model.met("jobs were listed");
        Ok(())
    }
}
