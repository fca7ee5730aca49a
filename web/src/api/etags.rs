//! The entity tag of each kind of object, and the responses that carry tags.
//!
//! A tag covers what identifies an object and what a user decides on, such as its settings or a job's state. It leaves
//! out counters, so that traffic does not fail a request.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_broker::routes::RouteInfo;
use framegate_broker::{Browsed, FeedEvent, JobInfo, Schedule};
use framegate_management::internal::etag;
use framegate_management::{Connection, Error, Exchange, Group, PolicyEntry, Queue, Topic};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::input::flag;
use super::{Admin, ApiResult, Json};

/// An object that has an entity tag.
pub(super) trait Versioned {
    fn state(&self) -> Value;

    fn etag(&self) -> String {
        etag(&self.state())
    }
}

macro_rules! versioned {
    ($($type:ty, |$object:ident| $state:expr;)*) => {$(
        impl Versioned for $type {
            fn state(&self) -> Value {
                let $object = self;
                $state
            }
        }
    )*};
}

versioned! {
    Queue, |queue| json!([queue.id, queue.name, queue.declared_arguments]);
    Topic, |topic| json!([topic.id, topic.name, topic.age_ms_max, topic.bytes_max]);
    Exchange, |exchange| {
        let Exchange { name, kind, durable, auto_delete, internal, alternate, arguments, .. } = exchange;
        json!([name, kind, durable, auto_delete, internal, alternate, arguments])
    };
    Group, |group| {
        json!([group.topic, group.name, group.distribution, group.filter, group.max_attempts, group.schedule_ms])
    };
    Browsed, |message| json!([message.origin.id, message.seq.0, message.envelope.time_ms]);
    FeedEvent, |retained| json!([retained.topic.as_str(), STANDARD.encode(retained.frame.data())]);
    RouteInfo, |route| json!(route.spec);
    PolicyEntry, |policy| json!(policy);
    JobInfo, |info| {
        let job = &info.job;
        json!([&*job.id, job.created_ms, job.finished_ms, job.attempts, format!("{:?}", info.state)])
    };
    Schedule, |schedule| {
        json!([schedule.number, format!("{:?}", schedule.what), STANDARD.encode(schedule.what.frame.as_bytes())])
    };
    Connection, |connection| connection_state(connection.id, connection.connected_ms);
}

/// Ids start again after a restart, so the time tells two connections apart.
pub(super) fn connection_state(id: u64, connected_ms: Option<u64>) -> Value {
    json!([id, connected_ms])
}

/// Returns the tag of a payload schema, from its JSON form.
pub(super) fn schema_etag(schema: &Value) -> String {
    let members = schema.as_object().into_iter().flatten();
    etag(
        &members
            .filter(|(name, _)| !matches!(name.as_str(), "checked" | "invalid"))
            .map(|member| json!(member))
            .collect(),
    )
}

/// Returns the tag of a session, from its JSON form.
pub(super) fn session_etag(session: &Value) -> String {
    etag(&json!([session["protocol"], session["id"], session["user"], session["connection"]]))
}

/// One object with the header `ETag`.
pub(super) struct Tagged<T = Value>(pub(super) String, pub(super) Json<T>);

pub(super) type TaggedResult = Result<Tagged, Error>;

impl Tagged {
    pub(super) fn of(object: &(impl Versioned + serde::Serialize)) -> Self {
        Self(object.etag(), Json::ok(object))
    }
}

impl<T: serde::Serialize> IntoResponse for Tagged<T> {
    fn into_response(self) -> Response {
        ([(header::ETAG, self.0)], self.1).into_response()
    }
}

/// Encodes a name for a URL in `etags`.
pub(super) fn encode(name: &Value) -> String {
    utf8_percent_encode(name.as_str().unwrap_or_default(), NON_ALPHANUMERIC).to_string()
}

/// Adds the member `etags` to a page if the request asks for it. `tag` returns the URL and the tag of a row's object.
pub(super) fn with_etags(
    admin: &Admin,
    mut page: Json,
    member: &str,
    tag: &dyn Fn(&Value) -> Option<(String, String)>,
) -> ApiResult {
    if flag(&admin.query, "etags")? {
        let rows = page.1[member].as_array().into_iter().flatten();
        page.1["etags"] = rows.filter_map(tag).collect();
    }
    Ok(page)
}
