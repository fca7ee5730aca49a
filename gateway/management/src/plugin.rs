//! The descriptors with which a plugin adds management routes.

use axum::Router;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::host::registered;
use framegate_adaptor_api::openapi::Document;
use futures_util::future::BoxFuture;
use serde_json::Value;

use crate::{Caller, Error};

/// Registers routes of the admin API.
///
/// Before a handler runs, the admin API checks the request's origin, authenticates it, and requires
/// [`Role::Monitor`](crate::Role::Monitor) for `GET` and the tag `administrator` for other methods. The
/// handler receives the [`Caller`] as an `axum::Extension`.
///
/// A request runs on the shard of its `vhost` parameter, or on shard `n` if its path starts with
/// `/admin/v1/shards/{n}/`.
pub struct AdminRoutes {
    build: fn(&HttpContext) -> Router,
    describe: fn(&mut Document),
}

inventory::collect!(AdminRoutes);

impl AdminRoutes {
    /// Creates the descriptor. The paths of `build` are relative to `/admin/v1`. `describe` adds the routes
    /// to the OpenAPI document under their full paths, and may refer to the error response `Problem`.
    #[must_use]
    pub const fn new(build: fn(&HttpContext) -> Router, describe: fn(&mut Document)) -> Self {
        Self { build, describe }
    }

    /// Builds the routes of all plugins.
    pub fn build_all(context: &HttpContext) -> Router {
        let plugins = registered::<Self>();
        plugins.fold(Router::new(), |router, plugin| router.merge((plugin.build)(context)))
    }

    /// Adds the routes of all plugins to `document`.
    pub fn describe_all(document: &mut Document) {
        registered::<Self>().for_each(|plugin| (plugin.describe)(document));
    }
}

/// Registers how the paths of an HTTP mount name a vhost, so that a request runs on that vhost's shard.
///
/// The mount also needs [`VhostRoutes`](framegate_adaptor_api::sharding::VhostRoutes), which builds its
/// routes on the other shards.
pub struct VhostSelector {
    mount: &'static str,
    select: fn(&str) -> Option<String>,
}

inventory::collect!(VhostSelector);

impl VhostSelector {
    /// Creates the descriptor. `select` takes an encoded path and returns the decoded vhost, if it has one.
    #[must_use]
    pub const fn new(mount: &'static str, select: fn(&str) -> Option<String>) -> Self {
        Self { mount, select }
    }

    /// Returns the vhost that `path` names on `mount`.
    #[must_use]
    pub fn select(mount: &str, path: &str) -> Option<String> {
        let selector = registered::<Self>().find(|selector| selector.mount == mount)?;
        (selector.select)(path)
    }
}

type ImportFiles = fn(Caller, Vec<(String, Value)>) -> BoxFuture<'static, Result<(), Error>>;

/// Registers the reader of the definitions files that the server imports at startup.
pub struct DefinitionsImporter {
    import: ImportFiles,
}

inventory::collect!(DefinitionsImporter);

impl DefinitionsImporter {
    /// Creates the descriptor. `import` takes the name and the content of each file. If any of them is invalid,
    /// it must fail with status 400 and change nothing.
    #[must_use]
    pub const fn new(import: ImportFiles) -> Self {
        Self { import }
    }

    /// Imports the files with the registered reader.
    ///
    /// # Errors
    /// The reader's error, or 501 if the build has none.
    pub async fn import(caller: Caller, files: Vec<(String, Value)>) -> Result<(), Error> {
        let missing = || Error::new(501, "not_supported", "this build cannot import definitions");
        let import = registered::<Self>().next().ok_or_else(missing)?.import;
        import(caller, files).await
    }
}
