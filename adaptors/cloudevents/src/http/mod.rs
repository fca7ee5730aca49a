//! The CloudEvents HTTP API under `/v1`.

mod acks;
pub(crate) mod body;
pub(crate) mod call;
pub(crate) mod cors;
mod poll;
pub(crate) mod problem;
pub(crate) mod publish;
pub(crate) mod query;
pub(crate) mod resource;
pub(crate) mod response;
mod routes;
pub(crate) mod table;
pub(crate) mod topic_info;

use std::sync::Arc;

use bytes::Bytes;
use framegate_adaptor_api::HttpContext;

pub(crate) use self::routes::router;
use crate::codec::Codec;
use crate::settings::Settings;

/// The state that the routes of one listener share.
pub(crate) struct Context {
    pub(crate) http: HttpContext,
    pub(crate) settings: Settings,
    pub(crate) codec: Arc<Codec>,
    openapi: Bytes,
}
