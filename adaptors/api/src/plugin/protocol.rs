//! The descriptor with which a protocol declares everything that it provides.

use std::any::Any;
use std::sync::Arc;

use framegate_broker::HeadersFn;
use serde_json::Value;

use super::adaptor::{AdaptError, Egress, FrameAdaptor};
use super::counters::ServerCounterPlugin;
use super::import::{ConfigImport, ImportPlugin, OpenImport};
use super::preview::{Preview, PreviewPlugin};
use super::registry::{AdaptorPlugin, Mount, ProtocolPlugin, TaskPlugin};
use super::reload::ReloadableKeys;
use super::retention::RetentionPlugin;
use super::spelling::SpellingPlugin;
use super::state::ServerState;
use crate::codec::{PrivateFilter, PrivateFilterPlugin};
use crate::http::client::HttpContext;
use crate::http::origin::BrowserApi;
use crate::payload::Converter;
use crate::sharding::{PathVhost, VhostRoutes};

/// One thing that a protocol provides. The code that uses it finds it by its type.
pub(crate) type Part = &'static (dyn Any + Sync);

/// Declares a protocol: its name, its listeners and its optional hooks.
///
/// Register it with `inventory::submit!`, outside any function. It replaces a bundled protocol of the same name.
/// For a [`SimpleProtocol`](crate::simple::SimpleProtocol), call [`register_protocol!`](crate::register_protocol) instead.
///
/// # Examples
///
/// ```
/// use framegate_adaptor_api::prelude::*;
/// use framegate_adaptor_api::{axum, http::HttpContext};
///
/// const MOUNTS: &[Mount] = &[Mount::http("ping", DefaultListener::Off(7200), routes)];
///
/// inventory::submit! {
///     Protocol::new("ping", MOUNTS).counters(|_| vec![("pings", 0)], &[("pings", "Pings answered.")])
/// }
///
/// fn routes(_: &HttpContext) -> axum::Router {
///     axum::Router::new().route("/ping", axum::routing::get(async || "pong"))
/// }
/// # assert!(ProtocolPlugin::find("ping").is_some());
/// ```
#[must_use]
pub struct Protocol {
    /// The package that declared it with `submit_bundled!`.
    pub(super) package: Option<&'static str>,
    pub(crate) listeners: ProtocolPlugin,
    pub(crate) adaptor: Option<AdaptorPlugin>,
    pub(crate) task: Option<TaskPlugin>,
    pub(crate) import: Option<ImportPlugin>,
    preview: Option<PreviewPlugin>,
    private_filter: Option<PrivateFilterPlugin>,
    counters: Option<ServerCounterPlugin>,
    retention: Option<RetentionPlugin>,
    reloadable: Option<ReloadableKeys>,
    browser_api: Option<BrowserApi>,
    vhost_routes: &'static [VhostRoutes],
    path_vhost: Option<PathVhost>,
    spelling: Option<SpellingPlugin>,
    config_import: Option<ConfigImport>,
    extensions: &'static [Part],
}

inventory::collect!(Protocol);

impl Protocol {
    /// Declares a protocol without settings. The lowercase `name` also names its section `[protocols.NAME]`.
    pub const fn new(name: &'static str, mounts: &'static [Mount]) -> Self {
        Self {
            package: None,
            listeners: ProtocolPlugin::new(name, mounts),
            adaptor: None,
            task: None,
            import: None,
            preview: None,
            private_filter: None,
            counters: None,
            retention: None,
            reloadable: None,
            browser_api: None,
            vhost_routes: &[],
            path_vhost: None,
            spelling: None,
            config_import: None,
            extensions: &[],
        }
    }

    /// Validates the protocol's configuration section at startup. The section is `Null` if it is absent.
    ///
    /// An error should name the key, its value and the allowed values.
    pub const fn check(self, check: fn(&Value) -> Result<(), String>) -> Self {
        Self { listeners: self.listeners.with_check(check), ..self }
    }

    /// Adds the [`FrameAdaptor`] that converts the protocol's messages. It has the protocol's name, and `build` runs once
    /// for each server.
    pub const fn adaptor(self, build: fn() -> Arc<dyn FrameAdaptor>) -> Self {
        let name = self.listeners.name;
        self.named_adaptor(name, build)
    }

    /// Like [`adaptor`](Self::adaptor), for an adaptor whose name differs from the protocol's.
    pub const fn named_adaptor(self, name: &'static str, build: fn() -> Arc<dyn FrameAdaptor>) -> Self {
        Self { adaptor: Some(AdaptorPlugin::new(name, build)), ..self }
    }

    /// Lets other protocols and headers exchanges read the headers that the adaptor keeps in its private attribute.
    ///
    /// # Panics
    /// At compile time, unless [`adaptor`](Self::adaptor) comes first.
    pub const fn headers(self, read: HeadersFn) -> Self {
        let adaptor = self.declared_adaptor();
        Self { adaptor: Some(AdaptorPlugin::new(adaptor.name, adaptor.build).with_headers(read)), ..self }
    }

    /// Renders a stored message for the console's message inspector, without side effects.
    ///
    /// The default is [`Converter::convert`] followed by [`FrameAdaptor::to_wire`]. Replace it if the protocol's sessions convert
    /// differently, or if its encoding is not text.
    ///
    /// # Panics
    /// At compile time, unless [`adaptor`](Self::adaptor) comes first.
    pub const fn preview(
        self,
        render: fn(&dyn FrameAdaptor, &Converter, Egress<'_>) -> Result<Preview, AdaptError>,
    ) -> Self {
        Self { preview: Some(PreviewPlugin::new(self.declared_adaptor().name, render)), ..self }
    }

    /// Lets the adaptor's private attribute pass through a topic engine, which otherwise drops it.
    ///
    /// Any client of the engine can write a record, so the filter must repeat the checks of a publish, and remove claims such as
    /// the publisher's identity.
    ///
    /// # Panics
    /// At compile time, unless [`adaptor`](Self::adaptor) comes first.
    pub const fn private_filter(self, filter: PrivateFilter) -> Self {
        Self { private_filter: Some(PrivateFilterPlugin::new(self.declared_adaptor().name, filter)), ..self }
    }

    /// Exports counters as `framegate_PROTOCOL_COUNTER_total`. `read` returns the name and value of each.
    ///
    /// `help` has the name and the help text of each. A text is one line without quotes or backslashes.
    pub const fn counters(
        self,
        read: fn(&ServerState) -> Vec<(&'static str, u64)>,
        help: &'static [(&'static str, &'static str)],
    ) -> Self {
        Self { counters: Some(ServerCounterPlugin::new(self.listeners.name, read).with_help(help)), ..self }
    }

    /// Starts a background task once for each TCP listener, after all listeners are bound.
    ///
    /// `start` must not block, and the task must end when [`HttpContext::stopping`] becomes `true`.
    pub const fn task(self, start: fn(&HttpContext)) -> Self {
        Self { task: Some(TaskPlugin { protocol: self.listeners.name, start }), ..self }
    }

    /// Declares routes that web pages of any origin may call.
    pub const fn browser_api(self, api: BrowserApi) -> Self {
        Self { browser_api: Some(api), ..self }
    }

    /// Declares HTTP routes that act on any vhost, so that each request runs on the shard of its vhost.
    pub const fn vhost_routes(self, routes: &'static [VhostRoutes]) -> Self {
        Self { vhost_routes: routes, ..self }
    }

    /// Selects a request's vhost by its path. An HTTP mount also needs [`vhost_routes`](Self::vhost_routes).
    ///
    /// `select` takes the protocol's configuration section and an encoded path. It returns `None` for the listener's vhost.
    pub const fn path_vhost(self, select: for<'a> fn(&'a Value, &str) -> Option<&'a str>) -> Self {
        Self { path_vhost: Some(PathVhost::new(self.listeners.name, select)), ..self }
    }

    /// Lists the settings that limit how long or how much the protocol stores. A higher value must keep more data.
    ///
    /// `read` takes the configuration section, and returns each key with its effective value. A cluster refuses a node with a lower
    /// value than the owner of a shard, because that node would remove data when it takes over.
    pub const fn retention(self, read: fn(&Value) -> Vec<(&'static str, u64)>) -> Self {
        Self { retention: Some(RetentionPlugin::new(self.listeners.name, read)), ..self }
    }

    /// Adds `framegate import NAME`, which restores another server's data file. `open` is `None` in a build without the
    /// `import` feature.
    pub const fn import(self, open: Option<OpenImport>) -> Self {
        Self { import: Some(ImportPlugin { protocol: self.listeners.name, open }), ..self }
    }

    /// Names the keys of the protocol's section that it applies without a restart, through `internal::Reloads`.
    #[doc(hidden)]
    pub const fn reloadable(self, keys: &'static [&'static str]) -> Self {
        Self { reloadable: Some(ReloadableKeys { protocol: self.listeners.name, keys }), ..self }
    }

    /// Converts a topic or pattern to the protocol's own spelling, for the operators who look at its clients.
    #[doc(hidden)]
    pub const fn spelling(self, spell: fn(&str) -> String) -> Self {
        Self { spelling: Some(SpellingPlugin::new(self.listeners.name, spell)), ..self }
    }

    /// Adds a converter for another server's configuration file.
    #[doc(hidden)]
    pub const fn config_import(self, import: ConfigImport) -> Self {
        Self { config_import: Some(import), ..self }
    }

    /// Adds descriptors that higher crates define, such as the routes of the admin API.
    #[doc(hidden)]
    pub const fn extensions(self, extensions: &'static [&'static (dyn Any + Sync)]) -> Self {
        Self { extensions, ..self }
    }

    /// Lets an outside plugin replace the protocol, if `package` is `framegate-NAME`.
    #[doc(hidden)]
    pub const fn bundled(self, package: &'static str) -> Self {
        Self { package: Some(package), ..self }
    }

    const fn declared_adaptor(&self) -> &AdaptorPlugin {
        self.adaptor.as_ref().expect("call `adaptor` before the hooks that belong to it")
    }

    /// Returns everything that the protocol provides.
    pub(super) fn parts(&'static self) -> Vec<Part> {
        fn part<T: Any + Sync>(hook: &'static Option<T>) -> Option<Part> {
            hook.as_ref().map(|hook| hook as Part)
        }

        let hooks = [
            Some(&self.listeners as Part),
            part(&self.adaptor),
            part(&self.task),
            part(&self.import),
            part(&self.preview),
            part(&self.private_filter),
            part(&self.counters),
            part(&self.retention),
            part(&self.reloadable),
            part(&self.browser_api),
            part(&self.path_vhost),
            part(&self.spelling),
            part(&self.config_import),
        ];
        let routes = self.vhost_routes.iter().map(|routes| routes as Part);
        hooks.into_iter().flatten().chain(routes).chain(self.extensions.iter().copied()).collect()
    }
}
