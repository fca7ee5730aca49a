//! Import and export of definitions: users, vhosts, policies and topology in RabbitMQ's JSON format.
//!
//! An import has three steps. `document` parses the file, `import` checks it against the server's users and,
//! through `topology`, against each vhost, and only then applies it.

mod admin;
mod dialect;
mod document;
mod export;
mod files;
mod import;
mod pause;
mod retries;
mod shovels;
mod ties;
mod topology;

use axum::http::StatusCode;
use framegate_broker::{BindingInfo, ExchangeInfo, Name, Principal, QueueInfo, TopicInfo};
use framegate_management::{Error, Management};

pub(crate) use self::admin::ADMIN_PLUGIN;
pub(crate) use self::export::EXPORT_SHARD;
pub(crate) use self::import::IMPORT_SHARD;
pub(crate) use self::pause::RELAY_CONNECTS;
use super::error::{ApiResult, json_response, no_content};
use super::request::Call;

pub(super) async fn get(call: Call) -> ApiResult {
    let definitions = export::export(&call.caller, call.scope()?.as_ref()).await?;
    Ok(json_response(StatusCode::OK, &definitions))
}

pub(super) async fn post(call: Call) -> ApiResult {
    let options = import::Options::default();
    import::import(&call.caller, call.scope()?.as_ref(), &call.uploaded_json()?, options).await?;
    no_content()
}

/// The section with the payload schemas, which RabbitMQ ignores.
const SCHEMAS: &str = "framegate_schemas";
/// The prefix of the names that only the server may give to queues and exchanges.
const RESERVED_PREFIX: &str = "amq.";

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
