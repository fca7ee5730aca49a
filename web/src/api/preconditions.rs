//! Applies a change only to the object that its user has seen: `If-Match` and `If-None-Match: *`.
//!
//! A request's *subject* is the object whose URL is the longest prefix of the request's, so the tag of a queue also
//! guards its purge. The subject is read just before the change. A user is checked again within the change, because
//! hashing a password leaves time for a revocation.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, header};
use axum::middleware::Next;
use axum::response::Response;
use framegate_broker::policy::PolicyKind;
use framegate_management::Error;
use framegate_management::identity::Change;
use framegate_management::internal::MessageSource;
use percent_encoding::percent_decode_str;

use super::etags::{Versioned as _, schema_etag};
use super::{
    Admin, clients, exchange_name, inspector, jobs, name, not_authenticated, queue_name, retained, routes,
    sessions,
};

/// What a request expects of its subject.
#[derive(Clone, Default)]
pub(super) enum Expected {
    #[default]
    Anything,
    /// The subject must not exist.
    Absent,
    /// The subject had this tag when the request was checked.
    Tag(String),
}

/// The collections to which a `POST` adds an object that its body names. Their handlers call [`Admin::check_new`].
const COLLECTIONS: [&str; 5] = ["queues", "topics", "exchanges", "routes", "tokens"];

impl Admin {
    /// Returns whether an object is new, and fails if the request requires that of one that `exists`.
    pub(super) fn check_new(&self, kind: &str, name: &str, exists: bool) -> Result<bool, Error> {
        if exists && matches!(self.expected, Expected::Absent) {
            return Err(already_exists(kind, name));
        }
        Ok(!exists)
    }

    /// Returns the change that repeats the request's check of a user within a batch.
    pub(super) fn user_requirement(&self, name: &str) -> Option<Change> {
        let etag = match &self.expected {
            Expected::Anything => return None,
            Expected::Absent => None,
            Expected::Tag(tag) => Some(tag.clone()),
        };
        Some(Change::RequireUser { name: name.to_owned(), etag })
    }
}

/// Fails a change with 412 unless its precondition holds.
pub(super) async fn check(mut request: Request, next: Next) -> Result<Response, Error> {
    let if_match = field(request.headers(), &header::IF_MATCH);
    let if_none_match = field(request.headers(), &header::IF_NONE_MATCH);
    if request.method().is_safe() || (if_match.is_none() && if_none_match.is_none()) {
        return Ok(next.run(request).await);
    }
    let decode = |segment| percent_decode_str(segment).decode_utf8_lossy().into_owned();
    let segments: Vec<_> = request.uri().path().split('/').skip(1).map(decode).collect();
    let segments: Vec<_> = segments.iter().map(String::as_str).collect();
    let admin = request.extensions_mut().get_mut::<Admin>().ok_or_else(not_authenticated)?;
    admin.expected = match (if_match, if_none_match.as_deref()) {
        (Some(tags), None) => {
            let Subject { kind, name, etag } = Box::pin(subject(admin, &segments)).await?;
            let fate = if etag.is_some() { "has changed since it was read" } else { "no longer exists" };
            let etag = etag.filter(|etag| matches(&tags, etag));
            Expected::Tag(etag.ok_or_else(|| Error::precondition_failed(format!("{kind} {name:?} {fate}")))?)
        }
        (None, Some("*")) if matches!(segments[..], [list] if COLLECTIONS.contains(&list)) => {
            Expected::Absent
        }
        (None, Some("*")) => match Box::pin(subject(admin, &segments)).await? {
            Subject { kind, name, etag: Some(_) } => return Err(already_exists(kind, &name)),
            Subject { etag: None, .. } => Expected::Absent,
        },
        _ => return Err(Error::bad_request("expected either If-Match, or If-None-Match with the value *")),
    };
    Ok(next.run(request).await)
}

fn field(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let lines = headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
    Some(Vec::from_iter(lines)).filter(|lines| !lines.is_empty()).map(|lines| lines.join(","))
}

/// A proxy that compresses a response makes its tag weak, so that form matches too.
fn matches(tags: &str, etag: &str) -> bool {
    tags.split(',').map(str::trim).any(|tag| tag == "*" || tag.strip_prefix("W/").unwrap_or(tag) == etag)
}

fn already_exists(kind: &str, name: &str) -> Error {
    Error::precondition_failed(format!("{kind} {name:?} already exists"))
}

struct Subject {
    kind: &'static str,
    name: String,
    /// `None` if the object does not exist.
    etag: Option<String>,
}

async fn subject(admin: &Admin, segments: &[&str]) -> Result<Subject, Error> {
    let parameter = |key: &str| admin.query.get(key).map_or("", String::as_str);
    let policy = |kind, name| Ok(admin.vhost()?.policy(kind, name)?.etag());
    let missing = || Error::not_found("");
    let (kind, name, etag) = match *segments {
        ["queues", queue, "messages", seq, ..] => {
            let source = MessageSource::Queue(queue_name(queue)?);
            ("message", seq, inspector::read(admin, &source, seq).await.map(|message| message.etag()))
        }
        ["topics", topic, "messages", offset] => {
            let source = MessageSource::Topic(name(topic)?);
            ("event", offset, inspector::read(admin, &source, offset).await.map(|event| event.etag()))
        }
        ["topics", topic, "groups", group, ..] => (
            "group",
            group,
            admin.vhost()?.group(&name(topic)?, &name(group)?).await.map(|group| group.etag()),
        ),
        ["queues" | "job-queues", queue, ..] => {
            ("queue", queue, admin.vhost()?.queue(&queue_name(queue)?).await.map(|queue| queue.etag()))
        }
        ["topics", topic, ..] => {
            ("topic", topic, admin.vhost()?.topic(&name(topic)?).await.map(|topic| topic.etag()))
        }
        ["exchanges", exchange, ..] => {
            let found = admin.vhost()?.exchange(&exchange_name(exchange)?).await;
            ("exchange", exchange, found.map(|exchange| exchange.etag()))
        }
        ["routes", route] => ("route", route, routes::find(admin, route).await.map(|route| route.etag())),
        ["jobs", id, ..] => ("job", id, jobs::read(admin, id).await.map(|job| job.etag())),
        ["schedules", name] => {
            ("schedule", name, admin.vhost()?.schedule(name).await.map(|found| found.etag()))
        }
        ["policies", name] => ("policy", name, policy(PolicyKind::Regular, name)),
        ["operator-policies", name] => ("operator policy", name, policy(PolicyKind::Operator, name)),
        ["schemas", name] => ("schema", name, admin.vhost()?.schema(name).map(|schema| schema_etag(&schema))),
        ["connections", id] => ("connection", id, clients::read(admin, id).await.map(|client| client.etag())),
        ["sessions"] => {
            ("session", parameter("id"), sessions::etag(admin, parameter("protocol"), parameter("id")).await)
        }
        ["retained"] if admin.query.contains_key("topic") => {
            ("retained message", parameter("topic"), retained::etag(admin, parameter("topic")).await)
        }
        ["users", name, ..] => ("user", name, admin.caller.directory()?.user_etag(name).ok_or_else(missing)),
        ["tokens", name, ..] => {
            ("token", name, admin.caller.directory()?.token_etag(name).ok_or_else(missing))
        }
        ["vhosts", name] => ("vhost", name, admin.caller.directory()?.vhost_etag(name).ok_or_else(missing)),
        _ => return Err(Error::bad_request("this route takes no precondition, because it names no object")),
    };
    let etag = match etag {
        Err(error) if error.status() == 404 => None,
        result => Some(result?),
    };
    Ok(Subject { kind, name: name.to_owned(), etag })
}
