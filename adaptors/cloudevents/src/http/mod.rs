//! The CloudEvents HTTP API under `/v1`.

pub(crate) mod access;
mod acks;
pub(crate) mod batch;
pub(crate) mod body;
pub(crate) mod call;
pub(crate) mod cors;
pub(crate) mod history;
pub(crate) mod input;
mod jobs;
mod poll;
pub(crate) mod problem;
pub(crate) mod publish;
pub(crate) mod query;
pub(crate) mod resource;
pub(crate) mod response;
mod revoke;
mod routes;
pub(crate) mod table;
pub(crate) mod topic_info;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use framegate_adaptor_api::HttpContext;

pub(crate) use self::routes::{VHOST_ROUTES, router};
use crate::codec::Codec;
use crate::settings::Settings;

/// The state that the routes of one listener share.
pub(crate) struct Context {
    pub(crate) http: HttpContext,
    pub(crate) settings: Settings,
    pub(crate) codec: Arc<Codec>,
    openapi: OnceLock<Bytes>,
}

impl Context {
    pub(crate) fn new(http: &HttpContext) -> Self {
        let mut settings = Settings::from_validated(&http.settings);
        settings.event_bytes_max = settings.event_bytes_max.min(http.message_bytes_max);
        Self {
            http: http.clone(),
            settings,
            codec: Codec::new(&http.adaptors, &http.state),
            openapi: OnceLock::new(),
        }
    }

    fn openapi(&self) -> Bytes {
        let build =
            || crate::openapi::document(&self.settings, self.http.anonymous).json().to_string().into();
        self.openapi.get_or_init(build).clone()
    }
}
