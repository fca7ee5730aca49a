//! Import and export of definitions: everything that an operator configures, in RabbitMQ's JSON format.
//!
//! An import has three steps. `document` parses the file, `import` checks it against the server's users and,
//! through `topology` and `kinds`, against each vhost, and only then applies it.

mod access;
mod admin;
mod dialect;
mod document;
mod export;
mod files;
mod findings;
mod import;
mod kinds;
mod pause;
mod retries;
mod shovels;
mod ties;
mod topology;

use axum::http::StatusCode;
use framegate_broker::routes::relay;
use framegate_broker::{BindingInfo, ExchangeInfo, Name, Principal, QueueInfo, ReservedNames, TopicInfo};
use framegate_management::{Error, Management};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) use self::admin::ADMIN_PLUGIN;
pub(crate) use self::export::EXPORT_SHARD;
pub(crate) use self::import::IMPORT_SHARD;
pub(crate) use self::pause::RELAY_CONNECTS;
use super::error::{ApiResult, json_response, no_content};
use super::request::Call;
use crate::client::SESSION_QUEUES;

pub(super) async fn get(call: Call) -> ApiResult {
    let definitions = export::export(&call.caller, call.scope()?.as_ref(), Secrets::Hashes).await?;
    Ok(json_response(StatusCode::OK, &definitions))
}

pub(super) async fn post(call: Call) -> ApiResult {
    let options = import::Options::default();
    import::import(&call.caller, call.scope()?.as_ref(), &call.uploaded_json()?, options).await?;
    no_content()
}

/// The section with the payload schemas, which RabbitMQ ignores.
const SCHEMAS: &str = "framegate_schemas";
const TOKENS: &str = "framegate_tokens";
/// The section with the topics that a stream of RabbitMQ cannot express.
const TOPICS: &str = "framegate_topics";
/// The section with the bindings that RabbitMQ would refuse, such as those of [`TOPICS`].
const BINDINGS: &str = "framegate_bindings";
/// Takes the place of a secret that an export omits.
pub(super) const OMITTED: &str = "***";
/// Declarations that are in flight together, so that they share a sync.
const BATCH_SIZE: usize = 128;
/// The prefix of the names that only the server may give to queues and exchanges.
const RESERVED_PREFIX: &str = "amq.";

/// The secrets that an export has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Secrets {
    None,
    /// The hashes of passwords and tokens, which RabbitMQ's tools expect in an export.
    Hashes,
    All,
}

/// Returns the names of the sections that [`VhostEntries::sections`](document::VhostEntries::sections) holds.
fn own_sections() -> impl Iterator<Item = &'static str> {
    [TOPICS, BINDINGS].into_iter().chain(kinds::ALL.iter().map(|section| section.name))
}

/// Returns the error for a secret that neither the file nor the server has.
fn missing_secret(what: &str) -> String {
    format!("the file omits {what}; export it with `framegate definitions export --secrets`, or write it in")
}

/// Returns the error for a shard whose owner would ignore [`own_sections`].
fn outdated_owner() -> Error {
    Error::new(501, "not_supported", "the owner of a shard does not know all definitions; upgrade all nodes")
}

/// Reads an entry of one of framegate's sections, apart from the members that say where it belongs.
fn read_entry<T: DeserializeOwned>(entry: &Value) -> Result<T, String> {
    let mut members = entry.as_object().cloned().unwrap_or_default();
    members.retain(|name, _| name != "vhost" && name != files::ORIGIN);
    serde_path_to_error::deserialize(Value::Object(members))
        .map_err(|error| format!("{:.500}", error.to_string()))
}

/// Returns whether the name of a queue or exchange belongs to a server, a relay or one of RabbitMQ's MQTT sessions.
/// A copy of a relay's or a session's queue would fill without a consumer.
fn is_reserved(kind: &str, name: &str) -> bool {
    let is_session = SESSION_QUEUES.iter().any(|prefix| name.starts_with(prefix));
    name.starts_with(RESERVED_PREFIX)
        || (kind == "queue"
            && (is_session || relay::is_queue(name) || ReservedNames::is_internal_queue(name)))
}

/// Returns the principal with which definitions are read and written. As in RabbitMQ, an administrator needs
/// no permissions on the objects.
fn unrestricted() -> Principal {
    Principal::unrestricted(Name::from_static("definitions"))
}

/// The current objects of a vhost.
#[derive(Default)]
struct Objects {
    exchanges: Vec<ExchangeInfo>,
    queues: Vec<QueueInfo>,
    topics: Vec<TopicInfo>,
    bindings: Vec<BindingInfo>,
}

impl Objects {
    async fn read(shard: &Management, vhost: &Name) -> Result<Self, Error> {
        let principal = unrestricted();
        let queries = shard.broker().admin().queries(&principal, vhost);
        Ok(Self {
            exchanges: queries.exchanges().await?,
            queues: queries.queues().await?,
            topics: queries.topics().await?,
            bindings: queries.bindings(None, None).await?,
        })
    }
}
