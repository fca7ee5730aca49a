//! Web hooks: URLs that events of jobs are posted to.
//!
//! A web hook is a job of a queue of its own that nobody takes: so it is on disk before its client hears of it, and every face of this
//! protocol makes, lists and removes it with the requests that there are for jobs. One task for each vhost (`engine`) reads that queue, watches
//! jobs as long as an enabled web hook wants to hear of them, and posts (`delivery`). What was sent is counted in memory only.

mod backlog;
mod delivery;
mod engine;
mod status;
mod url;

use std::sync::Arc;

use framegate_broker::{Access, InternalQueue, JobId, JobTerms, Kind, Name, NewJob, NewTies, Principal};
use framegate_frame::{Frame, FrameKind, Limits, names};
use serde::{Deserialize, Serialize};

pub(crate) use engine::{changed, start};
pub(crate) use status::{counts, status};
pub(crate) use url::wrong_url;

use crate::commands::Refusal;

/// The internal queue that stores webhooks. Permissions on its name govern the webhook commands.
pub(crate) const HOOKS: &str = "framegate/webhooks/jobs";
/// Before a web hook's id: the id of its job.
const PREFIX: &str = "webhook/";
/// Events that one can be for.
pub(crate) const EVENTS: [&str; 5] =
    ["job.pushed", "job.started", "job.completed", "job.failed", "job.progress"];

framegate_adaptor_api::inventory::submit! { InternalQueue::private(HOOKS) }

/// A web hook as it is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hook {
    pub(crate) id: String,
    pub(crate) url: String,
    pub(crate) events: Vec<String>,
    /// Only of this queue.
    pub(crate) queue: Option<String>,
    /// Signs.
    pub(crate) secret: Option<String>,
    pub(crate) created_ms: u64,
    pub(crate) enabled: bool,
    /// `None` in records written by 0.1.0.
    #[serde(default)]
    pub(crate) owner: Option<Owner>,
}

/// The user who added a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) user: String,
    /// The user's read permission at that time, which limits the queues whose events are sent.
    pub(crate) read_pattern: String,
}

impl Hook {
    /// Whether the user may list, change and remove this webhook.
    pub(crate) fn is_managed_by(&self, principal: &Principal, vhost: &Name) -> bool {
        match (&self.owner, &self.queue) {
            (Some(owner), _) => principal.may_manage(&owner.user),
            // Without a recorded owner it belongs to the users who can read everything that it sends.
            _ if principal.has_tag("administrator") || principal.read_pattern(vhost) == Some("") => true,
            (None, Some(queue)) => Name::new(queue)
                .is_ok_and(|queue| principal.check(Access::Read, Kind::Queue, &queue, vhost).is_ok()),
            (None, None) => false,
        }
    }

    /// The principal that events are checked against before they are sent.
    fn reader(&self, vhost: &Name) -> Principal {
        let pattern = self.owner.as_ref().map_or("", |owner| &owner.read_pattern);
        Principal::reader(Name::from_static(HOOKS), vhost.clone(), pattern)
    }

    /// Id of its job.
    pub(crate) fn job_id(id: &str) -> JobId {
        Arc::from(format!("{PREFIX}{id}"))
    }

    /// Its job's message.
    pub(crate) fn frame(&self) -> Result<Frame, Refusal> {
        let json = serde_json::to_vec(self).map_err(|error| Refusal::from(error.to_string()))?;
        let attributes = [(names::TYPE, "webhook"), (names::DATACONTENTTYPE, "application/json")];
        Frame::build(FrameKind::Event, attributes, &json, &Limits::GATEWAY)
            .map_err(|error| Refusal::from(error.to_string()))
    }

    /// What a message says; None: it is no web hook.
    pub(crate) fn read(frame: &Frame) -> Option<Self> {
        serde_json::from_slice(frame.data()).ok()
    }

    /// Its job, not made yet. Nobody works on it.
    pub(crate) fn job(&self) -> Result<NewJob, Refusal> {
        Ok(NewJob {
            queue: Name::from_static(HOOKS),
            id: Some(Self::job_id(&self.id)),
            frame: self.frame()?,
            delay_ms: 0,
            created_ms: Some(self.created_ms),
            terms: JobTerms::default(),
            ties: NewTies::default(),
            group: None,
        })
    }

    /// Whether it wants an event of a queue.
    fn wants(&self, event: &str, queue: &str) -> bool {
        self.enabled
            && self.events.iter().any(|own| own == event)
            && self.queue.as_deref().is_none_or(|own| own == queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_webhook_without_an_owner_belongs_to_the_readers_of_its_queue() {
        let stored =
            r#"{"id":"1","url":"u","events":[],"queue":"a.q","secret":null,"created_ms":0,"enabled":true}"#;
        let hook: Hook = serde_json::from_str(stored).unwrap();
        let vhost = Name::from_static("/");
        let managers = |hook: &Hook| {
            ["", "^a", "^b"].map(|pattern| {
                hook.is_managed_by(
                    &Principal::reader(Name::from_static("user"), vhost.clone(), pattern),
                    &vhost,
                )
            })
        };
        assert_eq!(managers(&hook), [true, true, false]);
        assert_eq!(hook.reader(&vhost).read_pattern("/"), Some(""));
        assert_eq!(managers(&Hook { queue: None, ..hook }), [true, false, false]);
    }
}
