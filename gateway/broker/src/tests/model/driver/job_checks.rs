//! Runs job commands, copies generated ids and retry times from the shard, and compares job state with the
//! model.
//!
//! A *plain message* was published to a queue rather than pushed as a job. A *placeholder* is the id that the
//! model uses for a job until it learns the one that the shard generated.

use super::super::MessageStatus;
use super::super::jobs::ModelJob;
use super::jobs::{JobCommand, JobOp};
use super::simulation::Simulation;
use crate::access::Principal;
use crate::tests::scenarios::rig::{Peer, name};
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::job::{JobId, JobPhase, JobState};
use crate::types::name::Name;
use crate::types::request::{
    Effect, JobEventKind, JobInfo, JobList, JobReply, JobRequest, JobWatch, Reply, Request,
};

const PHASES: [JobPhase; 4] = [JobPhase::Queued, JobPhase::Completed, JobPhase::Failed, JobPhase::Dependent];

impl Simulation {
    pub(super) fn perform_job(&mut self, peer: u64, command: &JobCommand) -> Result<(), String> {
        if command.op == JobOp::List {
            return self.list_jobs(&command.queue());
        }
        // Plain queues must be declared first, so that they get their own properties.
        let queue = command.queue();
        let is_plain = !matches!(queue.as_str(), "work" | "tasks");
        if is_plain && !self.model.state.queues.contains_key(&queue) {
            return Ok(());
        }
        self.messages += 1;
        self.model.delayed_message_ids = self.rig.shard.delayed_message_ids(&queue).unwrap_or_default();
        let request = Request::Job(Box::new(command.request(&self.model, self.messages)));
        let peer = &mut self.peers[peer as usize];
        let id = peer.id;
        let request_id = self.rig.send(peer, vec![request.clone()])[0];
        self.model.shard_reply = self.pending_reply(id, request_id);
        self.model.request(id, request_id, &request);
        self.model.shard_reply = None;
        Ok(())
    }

    /// Checks that the plain messages of a durable queue are listed in order, with their states.
    fn check_listed_messages(&self, name: &Name, listed: &[JobInfo]) -> Result<(), String> {
        let mut expected = Vec::new();
        if let Some(queue) = self.model.state.queues.get(name).filter(|queue| queue.is_stored()) {
            for message in queue.messages.iter().filter(|message| self.model.job_of(message.uid).is_none()) {
                let state = match message.status {
                    MessageStatus::Leased(_) => JobState::Active,
                    MessageStatus::Delayed(_) => JobState::Delayed,
                    MessageStatus::Ready if queue.rank(message) > 0 => JobState::Prioritized,
                    MessageStatus::Ready => JobState::Waiting,
                };
                expected.push((state, message.frame.as_bytes()));
            }
        }
        let actual: Vec<_> = listed.iter().map(|info| (info.state, info.frame.as_bytes())).collect();
        if actual == expected {
            Ok(())
        } else {
            Err(format!("{name} lists {actual:?}, expected {expected:?}"))
        }
    }

    /// Returns the reply to a request, even if it has not been sent yet.
    fn pending_reply(&self, id: ConnectionId, request: RequestId) -> Option<JobReply> {
        let outboxes = self.rig.shard.outboxes();
        let effects = outboxes.ready_effects(id).iter().chain(outboxes.gated_effects(id)?);
        effects.into_iter().find_map(|effect| match effect {
            Effect::Reply(reply_id, Ok(Reply::Job(reply))) if *reply_id == request => Some(reply.clone()),
            _ => None,
        })
    }

    /// Copies generated job ids and jittered retry times into the model, which cannot predict them.
    pub(super) fn adopt_jobs(&mut self) -> Result<(), String> {
        let queues: Vec<Name> = self.model.state.jobs.queues.keys().cloned().collect();
        for queue in queues {
            let placeholders = self.model.placeholders_of(&queue);
            if placeholders.is_empty() {
                continue;
            }
            let shard = &self.rig.shard;
            let id = shard.topology().queue("/", &queue).ok_or(format!("{queue} does not exist"))?;
            let jobs = &shard.logged().jobs;
            let mut created: Vec<_> = jobs
                .list(id, JobPhase::Queued, None)
                .filter_map(|item| jobs.get_by_list_key(id, item))
                .collect();
            // A plain message becomes a job only when its pull is validated.
            let is_known = |id: &JobId| self.model.state.jobs.all.contains_key(id);
            // Ignore jobs made from plain messages (`is_plain_message`), which the model creates when it validates
            // the pull.
            created.retain(|entry| !entry.job.is_plain_message && !is_known(&entry.job.id));
            created.sort_by_key(|entry| entry.location.1);
            // An auto-ack delivery of the same pass can add a successor, which the model creates only when it
            // validates that delivery. `compare_jobs` finds one that the model never creates.
            if created.iter().skip(placeholders.len()).all(|entry| entry.job.options.repeat.is_some()) {
                created.truncate(placeholders.len());
            }
            if created.len() != placeholders.len() {
                let actual: Vec<_> = created.iter().map(|entry| &entry.job).collect();
                let all = &self.model.state.jobs.all;
                let expected: Vec<_> = placeholders.iter().map(|id| &all[id].job).collect();
                return Err(format!("{queue} has the new jobs\n{actual:?}, expected\n{expected:?}"));
            }
            for (placeholder, entry) in placeholders.iter().zip(&created) {
                self.model.resolve_placeholder(placeholder, &entry.job.id);
            }
        }
        let jobs = &self.rig.shard.logged().jobs;
        self.model.reconcile_evictions(|id| jobs.find(&name("/"), id).is_some())?;
        let id_if_jittered =
            |(id, modelled): (&JobId, &std::rc::Rc<ModelJob>)| modelled.retry_range.map(|_| JobId::clone(id));
        let jittered: Vec<JobId> = self.model.state.jobs.all.iter().filter_map(id_if_jittered).collect();
        for id in jittered {
            // A job that was retried immediately may already have completed and been removed.
            let entry = self.rig.shard.logged().jobs.get(&name("/"), &id);
            let run_ms = entry.map_or(self.rig.now.wall_ms, |entry| entry.job.run_ms);
            self.model.reconcile_retry_time(&id, run_ms)?;
        }
        Ok(())
    }

    /// Connects a watcher for all job queues.
    pub(super) fn watch_jobs(&mut self) {
        let mut watcher = self.rig.connect();
        self.model.connect(watcher.id);
        let watch = JobRequest::Watch(Some(JobWatch::default()));
        self.rig.send(&mut watcher, vec![Request::Job(Box::new(watch))]);
        self.watcher = Some(watcher);
    }

    /// Validates the job events that the watcher received.
    pub(super) fn validate_job_events(&mut self) -> Result<(), String> {
        let effects = self.watcher.as_mut().map(Peer::effects).unwrap_or_default();
        for effect in effects {
            if let Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) = effect
                && !matches!(event.kind, JobEventKind::Notification(_))
            {
                self.model.accept_job_event(&event)?;
            }
        }
        Ok(())
    }

    /// Compares the metadata of every job.
    pub(super) fn compare_jobs(&self) -> Result<(), String> {
        let shard = &self.rig.shard;
        let expected = &self.model.state.jobs;
        for (id, modelled) in &expected.all {
            let entry = shard.logged().jobs.get(&name("/"), id).ok_or(format!("job {id} not found"))?;
            if entry.job != modelled.job {
                return Err(format!("job\n{:?}, expected\n{:?}", entry.job, modelled.job));
            }
        }
        let queues: Vec<_> = shard.logged().jobs.queues().collect();
        let count = |queue| PHASES.map(|phase| shard.logged().jobs.count(queue, phase)).iter().sum::<u64>();
        let count: u64 = queues.into_iter().map(count).sum();
        if count != expected.all.len() as u64 {
            return Err(format!("{count} jobs, expected {}", expected.all.len()));
        }
        Ok(())
    }

    /// Validates a job listing.
    pub(super) fn list_jobs(&mut self, queue: &Name) -> Result<(), String> {
        let list = JobList {
            queue: queue.clone(),
            states: Vec::new(),
            include_paused: false,
            offset: 0,
            max: u32::MAX,
            descending: false,
        };
        let principal = Principal::unrestricted(name("test"));
        let reply = self.call(|shard, to| shard.job(to, &name("/"), JobRequest::List(list), &principal));
        let Ok(Reply::Job(JobReply::Jobs(jobs))) = reply else {
            return Err(format!("expected a job list for {queue}: {reply:?}"));
        };
        let (jobs, plain): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|info| self.model.state.jobs.all.contains_key(&info.job.id));
        self.check_listed_messages(queue, &plain)?;
        let expected_count =
            self.model.state.jobs.all.values().filter(|modelled| modelled.job.queue == *queue).count();
        if jobs.len() != expected_count {
            return Err(format!("{queue} has {} jobs, expected {expected_count}", jobs.len()));
        }
        if !jobs.is_sorted_by_key(|info| info.job.created_ms) {
            return Err(format!("jobs in {queue} are not sorted by creation time"));
        }
        for info in &jobs {
            let modelled =
                self.model.state.jobs.all.get(&info.job.id).ok_or(format!("unknown job {info:?}"))?;
            let JobInfo { job, state, frame, dependencies, .. } = info;
            let expected_dependencies = self.model.describe_links(&job.id);
            if dependencies.as_deref() != expected_dependencies.as_ref() {
                return Err(format!(
                    "{} has dependencies {dependencies:?}, expected {expected_dependencies:?}",
                    job.id
                ));
            }
            let expected = (&modelled.job, self.model.job_state(modelled), self.model.frame_of(modelled));
            let (expected_job, expected_state, expected_frame) = &expected;
            if (job, *state, Some(frame.as_bytes()))
                != (*expected_job, *expected_state, expected_frame.as_ref().map(|f| f.as_bytes()))
            {
                return Err(format!("{info:?}, expected {expected:?}"));
            }
        }
        self.model.record_coverage("jobs listed");
        Ok(())
    }
}
