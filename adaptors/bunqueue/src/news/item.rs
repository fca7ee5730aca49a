//! One piece of news, and the texts that are sent of it, each made once however many listen.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use framegate_broker::{Access, Kind, Name, Principal};
use serde_json::{Value, json};

use super::audience::{Audience, readable_figures};
use super::figures::snapshot;

/// See the top of the file.
#[derive(Debug)]
pub(crate) struct News {
    /// Later ones have higher numbers, over restarts too; at most 2^53.
    pub(crate) number: u64,
    pub(crate) name: &'static str,
    /// When, ms since 1970.
    pub(crate) at_ms: u64,
    /// The queue that it is of; None: of none, or of several.
    pub(crate) queue: Option<Name>,
    pub(crate) data: Value,
    /// The event as those hear of it who have asked for no names; None: they do not.
    raw: Mutex<Option<String>>,
    is_job_event: bool,
    pub(super) audience: Audience,
    event: OnceLock<Bytes>,
    message: OnceLock<Bytes>,
}

impl News {
    pub(crate) fn new(name: &'static str, at_ms: u64, queue: Option<Name>, data: Value) -> Self {
        let (event, message) = (OnceLock::new(), OnceLock::new());
        Self {
            number: 0,
            name,
            at_ms,
            queue,
            data,
            raw: Mutex::default(),
            is_job_event: false,
            audience: Audience::Everyone,
            event,
            message,
        }
    }

    /// The same with the event as it is over TCP: it tells what happened to a job.
    pub(crate) fn with_raw(self, raw: Option<String>) -> Self {
        Self { is_job_event: raw.is_some(), raw: Mutex::new(raw), ..self }
    }

    /// The TCP form of a job event. The hub clears it when newer events need the memory.
    pub(crate) fn raw(&self) -> MutexGuard<'_, Option<String>> {
        self.raw.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// It tells what happened to a job, or to the jobs of a queue.
    pub(crate) fn is_of_jobs(&self) -> bool {
        self.is_job_event
    }

    /// The event as a listener to `queue` (`None`: all queues) receives it, or `None` if it is not for that listener.
    pub(crate) fn view(
        self: Arc<Self>,
        queue: Option<&str>,
        principal: &Principal,
        vhost: &Name,
    ) -> Option<Arc<Self>> {
        let is_wanted = !self.is_of_jobs() || queue.is_none() || queue == self.queue.as_deref();
        let is_allowed = match &self.queue {
            Some(queue) => principal.check(Access::Read, Kind::Queue, queue, vhost).is_ok(),
            None => self.audience.includes(principal, vhost),
        };
        if !(is_wanted && is_allowed) {
            return None;
        }
        match &self.audience {
            Audience::Statistics(all) if principal.read_pattern(vhost) != Some("") => {
                let data = snapshot(&readable_figures(all, principal, vhost), self.at_ms);
                Some(Arc::new(Self { number: self.number, ..Self::new(self.name, self.at_ms, None, data) }))
            }
            _ => Some(self),
        }
    }

    /// As a Server-Sent Event.
    pub(crate) fn event(&self) -> Bytes {
        let made = || {
            let mut data = self.data.clone();
            if let (true, Some(data)) = (self.is_of_jobs(), data.as_object_mut()) {
                // behind the queue and the job, where the original has it
                data.shift_insert(2.min(data.len()), "timestamp".to_owned(), self.at_ms.into());
            }
            Bytes::from(format!("id: {}\nevent: {}\ndata: {data}\n\n", self.number, self.name))
        };
        self.event.get_or_init(made).clone()
    }

    /// As a WebSocket message.
    pub(crate) fn message(&self) -> Bytes {
        let made = || json!({"event": self.name, "ts": self.at_ms, "data": self.data}).to_string().into();
        self.message.get_or_init(made).clone()
    }
}
