//! Checks the events that a vhost-wide watcher receives: all events of each job, in order, and none that a
//! crash could undo.
//!
//! A watcher is a connection that has subscribed to job events with `JobRequest::Watch`.

use super::Model;
use crate::tests::model::Gate;
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{JobEvent, JobEventKind};

/// An event that the watcher has yet to receive.
#[derive(Debug, Clone)]
pub(crate) struct ExpectedJobEvent {
    queue: Name,
    id: Option<JobId>,
    /// The `JobEventKind` in `Debug` format.
    kind: String,
    gate: Gate,
    /// Whether the shard may log the change one pass later than the model.
    pub(super) may_take_next_pass: bool,
}

impl Model {
    /// Counts and expects an event about a job or a queue.
    pub(super) fn expect_job_event(&mut self, queue: &Name, id: Option<&JobId>, kind: &JobEventKind) {
        self.count_event(queue, kind);
        let pass = self.pass();
        let gate = match kind {
            JobEventKind::Pushed | JobEventKind::Failed { .. } => Gate::Logged(pass),
            _ => Gate::AfterEarlier(pass),
        };
        self.job_events.push(ExpectedJobEvent {
            queue: queue.clone(),
            id: id.cloned(),
            kind: format!("{kind:?}"),
            gate,
            may_take_next_pass: false,
        });
    }

    /// Checks that an event is the next one expected for its job.
    pub(crate) fn accept_job_event(&mut self, event: &JobEvent) -> Result<(), String> {
        let actual = format!("{:?} of {:?} in {}", event.kind, event.id, event.queue);
        let is_match = |expected: &ExpectedJobEvent| expected.queue == event.queue && expected.id == event.id;
        if !self.job_events.iter().any(is_match)
            && let Some(id) = &event.id
        {
            // The job was removed before any reply revealed its generated id.
            let is_placeholder = |id: &JobId| id.starts_with("unnamed ");
            let mut ids = self
                .job_events
                .iter()
                .filter(|expected| expected.queue == event.queue)
                .flat_map(|event| &event.id);
            let placeholder = ids.find(|id| is_placeholder(id)).cloned();
            placeholder.iter().for_each(|placeholder| self.rename_in_events(placeholder, id));
        }
        let index =
            self.job_events.iter().position(is_match).ok_or_else(|| format!("unexpected event {actual}"))?;
        let expected = self.job_events.remove(index);
        if expected.kind != format!("{:?}", event.kind) {
            return Err(format!("{actual}, expected {}", expected.kind));
        }
        if self.earliest_lsn(expected.gate) > self.durable {
            return Err(format!("received {actual} before it was durable"));
        }
        self.record_coverage("job event received");
        Ok(())
    }

    /// Checks that the watcher has received every durable event.
    pub(crate) fn check_job_events_received(&self) -> Result<(), String> {
        let latest_gate = |expected: &ExpectedJobEvent| match expected.gate {
            Gate::Logged(pass) | Gate::AfterEarlier(pass) if expected.may_take_next_pass => {
                Gate::Logged(self.pass().min(pass + 1))
            }
            gate => gate,
        };
        match self.job_events.iter().find(|expected| self.latest_lsn(latest_gate(expected)) <= self.durable) {
            Some(expected) => Err(format!("missing event {expected:?}")),
            None => Ok(()),
        }
    }

    /// Replaces a placeholder id in the expected events.
    pub(super) fn rename_in_events(&mut self, placeholder: &JobId, id: &JobId) {
        let matching =
            self.job_events.iter_mut().filter(|expected| expected.id.as_ref() == Some(placeholder));
        matching.for_each(|expected| expected.id = Some(JobId::clone(id)));
    }
}
