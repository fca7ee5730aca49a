//! A dashboard event. Each wire format is encoded once and shared by all subscribers.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use bytes::Bytes;
use framegate_adaptor_api::http::sse;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Access, Kind, Name, Principal};
use serde_json::{Value, json};

use super::audience::{Audience, readable_stats};
use super::stats::snapshot;

#[derive(Debug)]
pub(crate) struct DashboardEvent {
    /// The event id. It increases across restarts and stays below 2^53.
    pub(crate) number: u64,
    pub(crate) name: &'static str,
    /// Unix time in ms.
    pub(crate) at_ms: u64,
    /// The queue, if the event concerns exactly one.
    pub(crate) queue: Option<Name>,
    pub(crate) data: Value,
    /// The event in the format of the TCP protocol, encoded as JSON. WebSocket clients receive this until
    /// they send Subscribe.
    raw: Mutex<Option<String>>,
    is_job_event: bool,
    pub(super) audience: Audience,
    /// The cached SSE encoding.
    event: OnceLock<Bytes>,
    /// The cached WebSocket encoding.
    message: OnceLock<Bytes>,
}

impl DashboardEvent {
    pub(crate) fn new(name: &'static str, at_ms: u64, queue: Option<Name>, data: Value) -> Self {
        let event = OnceLock::new();
        let message = OnceLock::new();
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

    /// Attaches the event in the format of the TCP protocol, which marks this as a job event.
    pub(crate) fn with_raw(self, raw: Option<String>) -> Self {
        Self { is_job_event: raw.is_some(), raw: Mutex::new(raw), ..self }
    }

    /// Returns a job event in the format of the TCP protocol. The hub clears it when newer events need the
    /// memory.
    pub(crate) fn raw(&self) -> MutexGuard<'_, Option<String>> {
        self.raw.locked()
    }

    pub(crate) fn is_job_event(&self) -> bool {
        self.is_job_event
    }

    /// The event as a listener to `queue` (`None`: all queues) receives it, or `None` if it is not for that
    /// listener.
    pub(crate) fn view(
        self: Arc<Self>,
        queue: Option<&str>,
        principal: &Principal,
        vhost: &Name,
    ) -> Option<Arc<Self>> {
        let matches_queue = !self.is_job_event() || queue.is_none() || queue == self.queue.as_deref();
        let is_allowed = match &self.queue {
            Some(queue) => principal.check(Access::Read, Kind::Queue, queue, vhost).is_ok(),
            None => self.audience.includes(principal, vhost),
        };
        if !(matches_queue && is_allowed) {
            return None;
        }
        match &self.audience {
            // An empty read pattern covers every queue, so that user needs no filtered copy.
            Audience::Statistics(stats) if principal.read_pattern(vhost) != Some("") => {
                let data = snapshot(&readable_stats(stats, principal, vhost), self.at_ms);
                Some(Arc::new(Self { number: self.number, ..Self::new(self.name, self.at_ms, None, data) }))
            }
            _ => Some(self),
        }
    }

    /// Encodes the event for SSE.
    pub(crate) fn to_sse(&self) -> Bytes {
        let encode = || {
            let mut data = self.data.clone();
            if let (true, Some(data)) = (self.is_job_event(), data.as_object_mut()) {
                // bunqueue puts the timestamp after `queue` and `jobId`.
                data.shift_insert(2.min(data.len()), "timestamp".to_owned(), self.at_ms.into());
            }
            sse::Event::new()
                .id(&*self.number.to_string())
                .name(self.name)
                .encode(data.to_string().as_bytes())
        };
        self.event.get_or_init(encode).clone()
    }

    /// Encodes the event for a WebSocket.
    pub(crate) fn to_ws_message(&self) -> Bytes {
        let encode = || json!({"event": self.name, "ts": self.at_ms, "data": self.data}).to_string().into();
        self.message.get_or_init(encode).clone()
    }
}
