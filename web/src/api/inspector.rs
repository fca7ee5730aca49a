//! The message inspector: a stored message's frame, and how each adaptor would deliver it.
//!
//! Payloads are cut after 16 KiB, and a frame above 8 MiB is not converted.

use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use framegate_adaptor_api::adaptor::{Adaptors, Preview};
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::{Egress, FrameAdaptor};
use framegate_broker::Browsed;
use framegate_frame::Frame;
use framegate_management::Error;
use framegate_management::internal::MessageSource;
use serde::Serialize;
use serde_json::{Value, json};

use super::etags::{Tagged, TaggedResult, Versioned as _};
use super::messages::{Message, message};
use super::payload::Excerpt;
use super::{Admin, Json, name, queue_name};

/// Each payload, and each list of attributes or fields, is cut at this size.
const PART_BYTES_MAX: usize = 16 * 1024;
/// Larger frames are not converted, because every adaptor would make a copy.
const CONVERTED_BYTES_MAX: usize = 8 * 1024 * 1024;
const HEX_BYTES_MAX: usize = 256;

/// A stored message, its frame, and what each adaptor would deliver.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct Inspection<'a> {
    message: Message<'a>,
    frame: InspectedFrame<'a>,
    #[cfg_attr(feature = "schema", schemars(with = "Vec<Delivery<'a>>"))]
    deliveries: Vec<Value>,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct InspectedFrame<'a> {
    kind: String,
    bytes: usize,
    attributes: Vec<Attribute>,
    data: Excerpt<'a>,
    /// The first bytes of the frame.
    hex: String,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Attribute {
    name: String,
    value: String,
    /// Whether only the protocol that set the attribute reads it.
    private: bool,
}

/// A message as one adaptor would deliver it, or the reason that it cannot.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Delivery<'a> {
    adaptor: &'a str,
    error: Option<&'a str>,
    fields: Vec<Field>,
    head: Option<Excerpt<'a>>,
    body: Option<Excerpt<'a>>,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Field {
    name: String,
    value: String,
}

pub(super) fn routes() -> Router {
    Router::new()
        .route("/queues/{name}/messages/{seq}", get(inspect_queue))
        .route("/topics/{name}/messages/{offset}", get(inspect_topic))
}

async fn inspect_queue(admin: Admin, Path((queue, seq)): Path<(String, String)>) -> TaggedResult {
    inspect(&admin, read(&admin, &MessageSource::Queue(queue_name(&queue)?), &seq).await?).await
}

async fn inspect_topic(admin: Admin, Path((topic, offset)): Path<(String, String)>) -> TaggedResult {
    inspect(&admin, read(&admin, &MessageSource::Topic(name(&topic)?), &offset).await?).await
}

/// Reads the message at a position that a path gives.
pub(super) async fn read(admin: &Admin, source: &MessageSource, position: &str) -> Result<Browsed, Error> {
    let vhost = admin.vhost()?;
    let (parameter, place) = match source {
        MessageSource::Queue(queue) => ("seq", format!("queue '{queue}'")),
        MessageSource::Topic(topic) => ("offset", format!("topic '{topic}'")),
    };
    let invalid = |_| Error::bad_request(format!("invalid {parameter} {position:?}: expected an integer"));
    let seq: u64 = position.parse().map_err(invalid)?;
    let page = vhost.find_messages(source, None, seq.checked_sub(1), 1).await?.messages;
    let stored = page.into_iter().find(|message| message.seq.0 == seq);
    stored.ok_or_else(|| Error::not_found(format!("{place} has no message {seq}")))
}

async fn inspect(admin: &Admin, stored: Browsed) -> TaggedResult {
    let etag = stored.etag();
    let adaptors = admin.context.adaptors.clone();
    let render = move || {
        // Each preview is rendered and dropped before the next one is made.
        let deliveries = adaptors.iter().map(|adaptor| delivery(&adaptors, &**adaptor, &stored)).collect();
        let message = message(&stored, adaptors.headers(), PART_BYTES_MAX);
        json!(Inspection { message, frame: frame(&stored.frame), deliveries })
    };
    let rendered = task::run_blocking(render).await;
    rendered
        .map(|body| Tagged(etag, Json::ok(body)))
        .map_err(|error| Error::internal(format!("an adaptor failed: {error}")))
}

fn frame(frame: &Frame) -> InspectedFrame<'_> {
    let attribute = |Field { name, value }| Attribute { private: name.starts_with('~'), name, value };
    let attributes = fields(frame.attrs()).into_iter().map(attribute).collect();
    let hex: Vec<_> = frame.as_bytes().iter().take(HEX_BYTES_MAX).map(|byte| format!("{byte:02x}")).collect();
    InspectedFrame {
        kind: format!("{:?}", frame.kind()).to_lowercase(),
        bytes: frame.as_bytes().len(),
        attributes,
        data: Excerpt::new(frame.data(), PART_BYTES_MAX),
        hex: hex.concat(),
    }
}

fn delivery(adaptors: &Adaptors, adaptor: &dyn FrameAdaptor, stored: &Browsed) -> Value {
    let message = Egress::new(&stored.envelope, &stored.frame, &stored.origin, adaptors.headers());
    let preview = match stored.frame.as_bytes().len() {
        0..=CONVERTED_BYTES_MAX => adaptors.preview(adaptor, message).map_err(|error| error.to_string()),
        bytes => {
            Err(format!("no preview: the frame has {bytes} bytes, and the limit is {CONVERTED_BYTES_MAX}"))
        }
    };
    let error = preview.as_ref().err().map(String::as_str);
    let preview = preview.as_ref().ok();
    let pairs = preview.iter().flat_map(|preview| &preview.fields).map(|(name, value)| (&**name, &**value));
    let part =
        |select: fn(&Preview) -> &[u8]| preview.map(|preview| Excerpt::new(select(preview), PART_BYTES_MAX));
    json!(Delivery {
        adaptor: adaptor.name(),
        error,
        fields: fields(pairs),
        head: part(|preview| &preview.message.head),
        body: part(|preview| &preview.message.body),
    })
}

/// Renders names and values. The value that exceeds the limit ends with an ellipsis, and is the last one.
fn fields<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Field> {
    let mut fields = Vec::new();
    let mut space = PART_BYTES_MAX;
    for (name, value) in pairs {
        let Some(left) = space.checked_sub(name.len() + value.len() + 1) else {
            let cut = |text: &'a str| &text[..text.floor_char_boundary(space.max(HEX_BYTES_MAX))];
            fields.push(Field { name: cut(name).to_owned(), value: format!("{}…", cut(value)) });
            break;
        };
        fields.push(Field { name: name.to_owned(), value: value.to_owned() });
        space = left;
    }
    fields
}
