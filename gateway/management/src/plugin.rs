//! The descriptor with which a crate extends the admin API.

use axum::Router;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::internal::is_active;
use framegate_adaptor_api::openapi::Document;
use futures_util::future::BoxFuture;
use serde_json::Value;

use crate::{Caller, Error};

type ImportFiles = fn(Caller, Vec<(String, Value)>) -> BoxFuture<'static, Result<(), Error>>;

/// Registers routes of the admin API.
///
/// Before a handler runs, the admin API checks the request's origin, authenticates it, and requires
/// [`Role::Monitor`](crate::Role::Monitor) for `GET` and the tag `administrator` for other methods. The
/// handler receives the [`Caller`] as an `axum::Extension`.
///
/// A request runs on the shard of its `vhost` parameter, or on shard `n` if its path starts with
/// `/admin/v1/shards/{n}/`.
pub struct AdminPlugin {
    build: fn(&HttpContext) -> Router,
    describe: fn(&mut Document),
    import: Option<ImportFiles>,
    package: Option<&'static str>,
}

inventory::collect!(AdminPlugin);

impl AdminPlugin {
    /// Creates the descriptor. The paths of `build` are relative to `/admin/v1`. `describe` adds the routes
    /// to the OpenAPI document under their full paths, and may refer to the error response `Problem`.
    #[must_use]
    pub const fn new(build: fn(&HttpContext) -> Router, describe: fn(&mut Document)) -> Self {
        Self { build, describe, import: None, package: None }
    }

    /// Adds the reader of the definitions files that the server imports at startup. `import` takes the name and the
    /// content of each file. If any of them is invalid, it must fail with status 400 and change nothing.
    #[must_use]
    pub const fn with_importer(self, import: ImportFiles) -> Self {
        Self { import: Some(import), ..self }
    }

    /// Disables the plugin if an outside plugin replaces the bundled protocol of `package`.
    #[must_use]
    pub const fn bundled(self, package: &'static str) -> Self {
        Self { package: Some(package), ..self }
    }

    /// Builds the routes of all plugins.
    pub fn build_all(context: &HttpContext) -> Router {
        Self::active().fold(Router::new(), |router, plugin| router.merge((plugin.build)(context)))
    }

    /// Adds the routes of all plugins to `document`.
    pub fn describe_all(document: &mut Document) {
        Self::active().for_each(|plugin| (plugin.describe)(document));
    }

    /// Imports definitions files with the registered reader.
    ///
    /// # Errors
    /// The reader's error, or 501 if the build has none.
    pub async fn import_definitions(caller: Caller, files: Vec<(String, Value)>) -> Result<(), Error> {
        let missing = || Error::new(501, "not_supported", "this build cannot import definitions");
        let import = Self::active().find_map(|plugin| plugin.import).ok_or_else(missing)?;
        import(caller, files).await
    }

    fn active() -> impl Iterator<Item = &'static Self> {
        inventory::iter::<Self>.into_iter().filter(|plugin| plugin.package.is_none_or(is_active))
    }
}
