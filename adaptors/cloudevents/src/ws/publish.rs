//! Publishing over WebSocket, with the same validation and deduplication as over HTTP.

use std::sync::{Arc, Mutex, Weak};

use axum::http::HeaderMap;
use bytes::Bytes;
use framegate_adaptor_api::internal::read_array;
use framegate_adaptor_api::session::SessionContext;
use framegate_broker::Name;

use super::op::bad_request;
use crate::codec::Codec;
use crate::event::{BatchError, Form, read_event_as};
use crate::http::batch::Culprit;
use crate::http::problem::Problem;
use crate::http::publish::{PreparedEvent, PublishContext, Target, prepare};
use crate::settings::Settings;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::lock::LockExt as _;
use serde_json::Value;

/// The codec and the settings of a listener, which its WebSockets share.
pub(crate) struct Publisher {
    codec: Arc<Codec>,
    settings: Settings,
    headers: HeaderMap,
    /// The configuration that `settings` was read from.
    section: Arc<Value>,
    message_bytes_max: usize,
}

/// The publishers that are in use. A strong reference would keep the server's state alive.
#[derive(Default)]
struct Publishers(Mutex<Vec<Weak<Publisher>>>);

impl Publisher {
    /// Returns a listener's publisher, whose event size is also limited by the server's `message_bytes_max`.
    pub(crate) fn of(context: &SessionContext) -> Arc<Self> {
        let publishers = context.state().get::<Publishers>();
        let mut publishers = publishers.0.locked();
        publishers.retain(|publisher| publisher.strong_count() > 0);
        if let Some(shared) = publishers.iter().filter_map(Weak::upgrade).find(|other| other.serves(context))
        {
            return shared;
        }
        let mut settings = Settings::from_validated(&context.settings);
        settings.event_bytes_max = settings.event_bytes_max.min(context.message_bytes_max);
        let publisher = Arc::new(Self {
            codec: Codec::new(&context.adaptors, &context.state),
            settings,
            headers: HeaderMap::new(),
            section: Arc::clone(&context.settings),
            message_bytes_max: context.message_bytes_max,
        });
        publishers.push(Arc::downgrade(&publisher));
        publisher
    }

    fn serves(&self, context: &SessionContext) -> bool {
        self.section == context.settings
            && self.message_bytes_max == context.message_bytes_max
            && self.codec.prefers_json() == context.adaptors.converter().wants_json(Accept::Default)
    }

    pub(super) fn codec(&self) -> &Arc<Codec> {
        &self.codec
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the events in `json`, which is an array unless `single` is set. Fails with 413 if there are too many.
    pub(crate) fn split(&self, json: Bytes, single: bool) -> Result<Vec<Bytes>, Problem> {
        if single {
            return Ok(vec![json]);
        }
        let max = self.settings.batch_events_max;
        let (events, count) =
            read_array(&json, max).map_err(|error| bad_request(format!("events: {error}")))?;
        if count > max {
            return Err(Problem::new(
                413,
                "too_large",
                BatchError::TooMany { events: count, max }.to_string(),
            ));
        }
        Ok(events.into_iter().map(|event| json.slice_ref(event.get().as_bytes())).collect())
    }

    /// Converts events, failing at the first invalid one.
    ///
    /// Error pointers start with the event's index unless `single` is set. Without `topic`, each event's
    /// subject is its topic.
    pub(crate) fn read(
        &self,
        topic: Option<&str>,
        events: &[Bytes],
        single: bool,
        vhost: &str,
        user: &str,
    ) -> Result<Vec<PreparedEvent>, Problem> {
        let settings = &self.settings;
        let headers = &self.headers;
        let target = topic.map(Name::topic).transpose()?.map(Target::Topic);
        let context = PublishContext {
            codec: &self.codec,
            headers,
            target: target.as_ref(),
            fallback: None,
            event_type: None,
            vhost,
            user,
            // A WebSocket has no idempotency keys.
            account: 0,
            now_ms: self.codec.state.calendar_now_ms(),
            settings,
        };
        let read = |(index, text): (usize, &Bytes)| {
            let prefix = if single { String::new() } else { format!("/{index}") };
            let culprit = || Culprit::read(index, text, context.target, None);
            read_event_as(text, Form::CompleteOrShort)
                .map_err(|error| Problem::from(error.with_prefix(&prefix)))
                .and_then(|event| prepare(&context, event, &prefix))
                .map_err(|problem| if single { problem } else { problem.caused_by(culprit()) })
        };
        events.iter().enumerate().map(read).collect()
    }
}
