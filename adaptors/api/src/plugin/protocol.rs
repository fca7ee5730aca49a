//! The descriptor with which a protocol declares everything that it provides.

use std::sync::Arc;

use framegate_broker::{HeadersFn, UserHeaderFn};
use serde_json::Value;

use super::adaptor::{AdaptError, Egress, FrameAdaptor};
use super::broker_hooks::BrokerHooks;
use super::counters::Counters;
use super::descriptors::check_no_keys;
use super::import::{ConfigImport, Importer, OpenImport};
use super::preview::Preview;
use super::readable::ReadablePlugin;
use super::registry::Mount;
use super::state::ServerState;
use crate::codec::PrivateFilter;
use crate::http::client::HttpContext;
use crate::http::origin::BrowserApi;
use crate::payload::Converter;
use crate::sharding::VhostRoutes;

pub(super) type ReadRetention = fn(&Value) -> Vec<(&'static str, u64)>;
pub(super) type CheckListener = fn(&str, &Value) -> Result<(), String>;
type Render = fn(&dyn FrameAdaptor, &Converter, Egress<'_>) -> Result<Preview, AdaptError>;
type SelectVhost = for<'a> fn(&'a Value, &str) -> Option<&'a str>;

/// A protocol's adaptor, with the hooks that belong to it.
#[derive(Clone, Copy)]
pub(super) struct Adaptor {
    pub(super) name: &'static str,
    pub(super) build: fn() -> Arc<dyn FrameAdaptor>,
    pub(super) headers: Option<HeadersFn>,
    pub(super) replace_user: Option<UserHeaderFn>,
    pub(super) preview: Option<Render>,
    pub(super) private_filter: Option<PrivateFilter>,
}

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
/// # assert!(Protocol::find("ping").is_some());
/// ```
#[must_use]
pub struct Protocol {
    /// The lowercase name, which also names the protocol's configuration section.
    pub name: &'static str,
    /// The protocol's endpoints.
    pub mounts: &'static [Mount],
    /// The package that declared it with `submit_bundled!`.
    pub(super) package: Option<&'static str>,
    pub(super) check: fn(&Value) -> Result<(), String>,
    pub(super) check_listener: Option<CheckListener>,
    /// The one that was added last comes first.
    pub(super) adaptors: [Option<Adaptor>; 2],
    pub(super) readable: &'static [ReadablePlugin],
    pub(super) counters: Option<Counters>,
    pub(super) task: Option<fn(&HttpContext)>,
    pub(crate) browser_api: Option<BrowserApi>,
    pub(crate) vhost_routes: &'static [VhostRoutes],
    pub(super) path_vhost: Option<SelectVhost>,
    pub(super) retention: Option<ReadRetention>,
    pub(super) import: Option<Importer>,
    pub(super) reloadable: &'static [&'static str],
    pub(super) spelling: Option<fn(&str) -> String>,
    pub(super) has_anonymous_routes: bool,
    pub(crate) has_login_packet: bool,
    pub(super) config_import: Option<ConfigImport>,
    pub(super) broker_hooks: BrokerHooks,
}

/// A registered protocol, as [`Protocol::find`] returns it.
pub type ProtocolPlugin = Protocol;

inventory::collect!(Protocol);

impl Protocol {
    /// Declares a protocol without settings. The lowercase `name` also names its section `[protocols.NAME]`.
    pub const fn new(name: &'static str, mounts: &'static [Mount]) -> Self {
        Self {
            name,
            mounts,
            package: None,
            check: check_no_keys,
            check_listener: None,
            adaptors: [None; 2],
            readable: &[],
            counters: None,
            task: None,
            browser_api: None,
            vhost_routes: &[],
            path_vhost: None,
            retention: None,
            import: None,
            reloadable: &[],
            spelling: None,
            has_anonymous_routes: false,
            has_login_packet: false,
            config_import: None,
            broker_hooks: BrokerHooks::NONE,
        }
    }

    /// Validates the protocol's configuration section at startup. The section is `Null` if it is absent.
    ///
    /// An error should name the key, its value and the allowed values.
    pub const fn check(self, check: fn(&Value) -> Result<(), String>) -> Self {
        Self { check, ..self }
    }

    /// Gives each listener settings of its own, in `[protocols.NAME.LISTENER]`. Its sessions and routes receive that table instead
    /// of the whole section.
    ///
    /// `check` replaces [`check`](Self::check), and runs at startup for each listener that is on. It takes the listener's kind, which
    /// is the name of a mount, and its table, which is `Null` if it is absent.
    pub const fn listener_settings(self, check: fn(&str, &Value) -> Result<(), String>) -> Self {
        Self { check_listener: Some(check), ..self }
    }

    /// Adds the [`FrameAdaptor`] that converts the protocol's messages. It has the protocol's name, and `build` runs once
    /// for each server.
    pub const fn adaptor(self, build: fn() -> Arc<dyn FrameAdaptor>) -> Self {
        let name = self.name;
        self.named_adaptor(name, build)
    }

    /// Like [`adaptor`](Self::adaptor), for an adaptor whose name differs from the protocol's.
    ///
    /// A protocol may have two adaptors. Hooks such as [`headers`](Self::headers) belong to the one that precedes them.
    ///
    /// # Panics
    /// At compile time, for a third adaptor.
    pub const fn named_adaptor(self, name: &'static str, build: fn() -> Arc<dyn FrameAdaptor>) -> Self {
        let [previous, None] = self.adaptors else { panic!("a protocol may have at most two adaptors") };
        let adaptor =
            Adaptor { name, build, headers: None, replace_user: None, preview: None, private_filter: None };
        Self { adaptors: [Some(adaptor), previous], ..self }
    }

    /// Lets other protocols and headers exchanges read the headers that the adaptor keeps in its private attribute.
    ///
    /// # Panics
    /// At compile time, unless [`adaptor`](Self::adaptor) comes first.
    pub const fn headers(mut self, read: HeadersFn) -> Self {
        self.last_adaptor().headers = Some(read);
        self
    }

    /// Lets the broker edit those headers, to set the publisher's identity and to hide trace details.
    ///
    /// # Panics
    /// At compile time, unless [`adaptor`](Self::adaptor) comes first.
    pub const fn replace_user(mut self, replace: UserHeaderFn) -> Self {
        self.last_adaptor().replace_user = Some(replace);
        self
    }

    /// Renders a stored message for the console's message inspector, without side effects.
    ///
    /// The default is [`Converter::convert`] followed by [`FrameAdaptor::to_wire`]. Replace it if the protocol's sessions convert
    /// differently, or if its encoding is not text.
    ///
    /// # Panics
    /// At compile time, unless [`adaptor`](Self::adaptor) comes first.
    pub const fn preview(
        mut self,
        render: fn(&dyn FrameAdaptor, &Converter, Egress<'_>) -> Result<Preview, AdaptError>,
    ) -> Self {
        self.last_adaptor().preview = Some(render);
        self
    }

    /// Lets the adaptor's private attribute pass through a topic engine, which otherwise drops it.
    ///
    /// Any client of the engine can write a record, so the filter must repeat the checks of a publish, and remove claims such as
    /// the publisher's identity.
    ///
    /// # Panics
    /// At compile time, unless [`adaptor`](Self::adaptor) comes first.
    pub const fn private_filter(mut self, filter: PrivateFilter) -> Self {
        self.last_adaptor().private_filter = Some(filter);
        self
    }

    /// Lets the console show binary payloads of these media types as JSON.
    pub const fn readable(self, readable: &'static [ReadablePlugin]) -> Self {
        Self { readable, ..self }
    }

    /// Exports counters as `framegate_PROTOCOL_COUNTER_total`. `read` returns the name and value of each.
    ///
    /// `help` has the name and the help text of each. A text is one line without quotes or backslashes.
    pub const fn counters(
        self,
        read: fn(&ServerState) -> Vec<(&'static str, u64)>,
        help: &'static [(&'static str, &'static str)],
    ) -> Self {
        Self { counters: Some(Counters { read, help }), ..self }
    }

    /// Starts a background task once for each TCP or UDP listener, after all listeners are bound.
    ///
    /// `start` must not block, and the task must end when [`HttpContext::stopping`] becomes `true`. The task
    /// [publishes](HttpContext::publish) as the listener's user. In a cluster, it runs on the owner of the listener's vhost.
    pub const fn task(self, start: fn(&HttpContext)) -> Self {
        Self { task: Some(start), ..self }
    }

    /// Lets operators give the protocol's own HTTP listeners an `anonymous_user`, as whom its routes
    /// [publish](HttpContext::publish). [`register_protocol!`](crate::register_protocol) always does so.
    pub const fn anonymous_routes(self) -> Self {
        Self { has_anonymous_routes: true, ..self }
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
        Self { path_vhost: Some(select), ..self }
    }

    /// Lists the settings that limit how long or how much the protocol stores. A higher value must keep more data.
    ///
    /// `read` takes the configuration section, and returns each key with its effective value. A cluster refuses a node with a lower
    /// value than the owner of a shard, because that node would remove data when it takes over.
    pub const fn retention(self, read: fn(&Value) -> Vec<(&'static str, u64)>) -> Self {
        Self { retention: Some(read), ..self }
    }

    /// Adds `framegate import NAME`, which restores another server's data file. `open` is `None` in a build without the
    /// `import` feature.
    pub const fn import(self, open: Option<OpenImport>) -> Self {
        Self { import: Some(Importer { protocol: self.name, open }), ..self }
    }

    const fn last_adaptor(&mut self) -> &mut Adaptor {
        self.adaptors[0].as_mut().expect("call `adaptor` before the hooks that belong to it")
    }
}

// Only the bundled protocols use these.
#[doc(hidden)]
impl Protocol {
    /// Names the top-level keys of the protocol's section that it applies without a restart, through `internal::Reloads`.
    pub const fn reloadable(self, keys: &'static [&'static str]) -> Self {
        Self { reloadable: keys, ..self }
    }

    /// Converts a topic or pattern to the protocol's own spelling, for the operators who look at its clients.
    pub const fn spelling(self, spell: fn(&str) -> String) -> Self {
        Self { spelling: Some(spell), ..self }
    }

    /// Declares that WebSocket clients log in with a packet, so that pages of any origin may connect to a listener that
    /// requires a login.
    pub const fn login_packet(self) -> Self {
        Self { has_login_packet: true, ..self }
    }

    /// Adds a converter for another server's configuration file.
    pub const fn config_import(self, import: ConfigImport) -> Self {
        Self { config_import: Some(import), ..self }
    }

    /// Adds functions that the broker calls, such as the compiler of route filters.
    pub const fn broker_hooks(self, hooks: BrokerHooks) -> Self {
        Self { broker_hooks: hooks, ..self }
    }

    /// Lets an outside plugin replace the protocol, if `package` is `framegate-NAME`.
    pub const fn bundled(self, package: &'static str) -> Self {
        Self { package: Some(package), ..self }
    }
}

/// Registers a [`Protocol`] of this repository, which an outside plugin can replace.
///
/// Write `submit_bundled! { Protocol::new(NAME, MOUNTS).adaptor(build) }` in the package `framegate-NAME`. In any other
/// package, it is the same as `inventory::submit!`.
#[macro_export]
macro_rules! submit_bundled {
    ($protocol:expr) => {
        $crate::inventory::submit! { $crate::Protocol::bundled($protocol, env!("CARGO_PKG_NAME")) }
    };
}
