//! Derives the set of listeners from the registry's mounts and the configuration, without any I/O.
//!
//! A mount is an endpoint that a protocol plugin registers: a TCP or UDP session, HTTP routes or a WebSocket. It has
//! a listener of its own or shares another HTTP listener.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use framegate_adaptor_api::http::origin::BrowserApi;
use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, Serve, Session};
use framegate_broker::Name;

use super::proxy::ProxyList;
use super::{anonymous_user, udp};
use crate::config::{
    Config, ConfigError, ListenerSection, Origins, ProxyProtocolSection, TlsSection, UdpSection,
    masked_section,
};

/// Name of the server's own listener, which shared mounts are merged into.
pub(crate) const HTTP: &str = "http";
const HTTP_PORT: u16 = 8080;
/// Name of the listener for links from other nodes.
pub(crate) const CLUSTER: &str = "cluster";
/// Name of the HTTP listener without mounts, which serves only the health checks and metrics.
const HEALTH: &str = "health";
const NAME_BYTES_MAX: usize = 64;

pub(super) type OpenSession = fn(&SessionContext) -> Box<dyn Session>;

/// A listener to be bound.
pub(crate) struct ListenerPlan {
    pub(crate) name: &'static str,
    /// The name of the built-in listener whose protocol this one serves. It is `name` for a built-in one.
    pub(crate) kind_name: &'static str,
    pub(crate) addr: SocketAddr,
    /// The address is the built-in default.
    pub(crate) is_default: bool,
    /// The vhost of clients that do not select one.
    pub(crate) vhost: Name,
    /// The user as whom clients without credentials log in.
    pub(crate) anonymous_user: Option<String>,
    /// Whether clients with wrong credentials also log in as that user.
    pub(crate) ignores_wrong_credentials: bool,
    pub(crate) tls: Option<TlsSection>,
    /// The peers that send a PROXY header. `None` if the listener does not have that protocol.
    pub(crate) proxy: Option<ProxyList>,
    /// Set for a UDP listener.
    pub(crate) udp: Option<UdpSection>,
    pub(crate) kind: ListenerKind,
}

impl ListenerPlan {
    /// Returns whether the configuration defines this listener with `kind`, rather than it being built in.
    pub(crate) fn is_additional(&self) -> bool {
        self.name != self.kind_name
    }

    /// Returns whether the listener serves only protocols that [have their own credentials](BrowserApi::with_own_credentials).
    pub(crate) fn has_own_credentials(&self) -> bool {
        let has_own =
            |http: &HttpMount| BrowserApi::find(http.protocol).is_some_and(|api| api.has_own_credentials);
        // The server's own listener also has the admin API.
        self.kind_name != HTTP && !self.mounts().is_empty() && self.mounts().iter().all(has_own)
    }

    /// Returns the mounts of an HTTP listener, and none for any other.
    pub(crate) fn mounts(&self) -> &[HttpMount] {
        match &self.kind {
            ListenerKind::Http(mounts) => mounts,
            _ => &[],
        }
    }
}

/// How a listener serves its connections.
pub(crate) enum ListenerKind {
    /// Runs a protocol session on each TCP connection, or for each UDP peer.
    Stream {
        /// The name of the protocol and of its configuration section.
        protocol: &'static str,
        open: OpenSession,
    },
    /// Serves HTTP with the routes of these mounts.
    Http(Vec<HttpMount>),
    /// Serves the links of other nodes.
    Cluster,
}

/// A mount on an HTTP listener.
#[derive(Clone, Copy)]
pub(crate) struct HttpMount {
    /// The name of the protocol and of its configuration section.
    pub(crate) protocol: &'static str,
    pub(crate) mount: &'static Mount,
}

/// Plans all listeners, sorted by name.
///
/// # Errors
/// Fails for an unknown listener or protocol, a mount that shares a listener that is not HTTP, or TLS,
/// PROXY or UDP settings that are invalid or would have no effect.
pub(crate) fn plan(
    protocols: &[&'static Protocol],
    config: &Config,
    origins: &Origins,
) -> Result<Vec<ListenerPlan>, ConfigError> {
    check_names(protocols, config, origins)?;
    anonymous_user::check(protocols, config, origins)?;
    udp::check(protocols, config, origins)?;
    let mut streams = Vec::new();
    let mut http_listeners: BTreeMap<&'static str, (Address, Vec<HttpMount>)> = BTreeMap::new();
    http_listeners.insert(HTTP, (resolve_address(config, HTTP, Some(HTTP_PORT)), Vec::new()));
    let mut shared = Vec::new();
    for plugin in protocols {
        for mount in plugin.mounts {
            let address = resolve_address(config, mount.name, default_port(mount));
            check_tls(mount.name, mount, address, config, origins)?;
            let http = HttpMount { protocol: plugin.name, mount };
            match (mount.serve, mount.default) {
                (Serve::Stream(open) | Serve::Datagram(open), _) => {
                    streams.push((plugin.name, mount.name, open, address));
                }
                (_, DefaultListener::Shared(host)) if address.is_default => {
                    let streams = || plugin.mounts.iter().filter(|own| matches!(own.serve, Serve::Stream(_)));
                    if !streams().any(|own| own.name == host) {
                        shared.push((host, http));
                    } else if streams().any(|own| is_on(config, own)) {
                        shared.push((HTTP, http));
                    }
                }
                _ => {
                    http_listeners.entry(mount.name).or_insert((address, Vec::new())).1.push(http);
                }
            }
        }
    }
    for (host, http) in shared {
        if config.listeners.get(http.mount.name).is_some_and(|l| l.proxy_protocol.is_some()) {
            let detail = format!("is served by the listener '{host}'; configure it there, or set addr here");
            return Err(origins.error(
                &format!("listeners.{}.proxy_protocol", http.mount.name),
                "{..}",
                detail,
            ));
        }
        let Some((_, mounts)) = http_listeners.get_mut(host) else {
            let detail =
                format!("'{host}' is not an HTTP listener, but protocol '{}' shares it", http.protocol);
            return Err(origins.error(&format!("listeners.{}", http.mount.name), "(shared)", detail));
        };
        mounts.push(http);
    }
    let mut planned = additional_listeners(protocols, &http_listeners, config, origins)?;
    planned.extend(listener(config, CLUSTER, resolve_address(config, CLUSTER, None), ListenerKind::Cluster));
    for (protocol, name, open, address) in streams {
        planned.extend(listener(config, name, address, ListenerKind::Stream { protocol, open }));
    }
    for (name, (address, mounts)) in http_listeners {
        planned.extend(listener(config, name, address, ListenerKind::Http(mounts)));
    }
    // A plugin or a listener with a `kind` may have the same name, and takes precedence.
    if planned.iter().all(|plan| plan.name != HEALTH) {
        let address = resolve_address(config, HEALTH, None);
        planned.extend(listener(config, HEALTH, address, ListenerKind::Http(Vec::new())));
    }
    for listener in &mut planned {
        listener.proxy = trusted_proxies(listener.name, config, origins)?;
        listener.udp = udp::settings(protocols, config, listener.name);
    }
    planned.sort_by_key(|p| p.name);
    Ok(planned)
}

/// Returns whether a mount's own listener, or another one of its kind, has an address.
fn is_on(config: &Config, mount: &Mount) -> bool {
    let of_kind = config.listeners.iter().filter(|(_, section)| section.kind.as_deref() == Some(mount.name));
    let mut names = of_kind.map(|(name, _)| (name.as_str(), None)).chain([(mount.name, default_port(mount))]);
    names.any(|(name, port)| resolve_address(config, name, port).addr.is_some())
}

fn default_port(mount: &Mount) -> Option<u16> {
    if let DefaultListener::Port(port) = mount.default { Some(port) } else { None }
}

/// Parses a listener's `proxy_protocol`.
fn trusted_proxies(name: &str, config: &Config, origins: &Origins) -> Result<Option<ProxyList>, ConfigError> {
    let Some(section) = config.listeners.get(name).and_then(|l| l.proxy_protocol.as_ref()) else {
        return Ok(None);
    };
    let key = format!("listeners.{name}.proxy_protocol.trusted_proxies");
    let entries = &section.trusted_proxies;
    if name == CLUSTER {
        return Err(origins.error(
            &key,
            format!("{entries:?}"),
            "only client listeners have the PROXY protocol",
        ));
    }
    if entries.is_empty() {
        return Err(origins.error(&key, "[]", "must list the address or CIDR block of at least one proxy"));
    }
    ProxyList::parse(&key, entries, origins).map(Some)
}

/// Plans the listeners that have a `kind`. Each serves what the built-in listener of that name would.
fn additional_listeners(
    protocols: &[&'static Protocol],
    http_listeners: &BTreeMap<&'static str, (Address, Vec<HttpMount>)>,
    config: &Config,
    origins: &Origins,
) -> Result<Vec<ListenerPlan>, ConfigError> {
    let mut planned = Vec::new();
    for (name, section) in &config.listeners {
        let Some(kind) = section.kind.as_deref().filter(|kind| kind != name) else { continue };
        let address = resolve_address(config, name, None);
        if address.is_default {
            return Err(origins.error(&format!("listeners.{name}.addr"), "(unset)", "is required with kind"));
        }
        let mut mounts =
            protocols.iter().flat_map(|p| p.mounts.iter().map(|mount| HttpMount { protocol: p.name, mount }));
        let found = mounts.find(|found| found.mount.name == kind);
        if let Some(found) = found {
            check_tls(name, found.mount, address, config, origins)?;
        }
        let kind_name = found.map_or(HTTP, |found| found.mount.name);
        let kind =
            match (found.map(|found| (found.protocol, found.mount.serve)), http_listeners.get(kind_name)) {
                (Some((protocol, Serve::Stream(open) | Serve::Datagram(open))), _) => {
                    ListenerKind::Stream { protocol, open }
                }
                (_, Some((_, mounts))) => ListenerKind::Http(mounts.clone()),
                (_, None) => ListenerKind::Http(found.into_iter().collect()),
            };
        // Sessions need a `'static` name. The leak is bounded, because listeners are planned only once.
        let plan = listener(config, name.clone().leak(), address, kind);
        planned.extend(plan.map(|plan| ListenerPlan { kind_name, ..plan }));
    }
    Ok(planned)
}

/// Returns the effective settings of every listener, omitting mounts that share another listener.
pub(crate) fn effective(
    protocols: &[&'static Protocol],
    planned: &[ListenerPlan],
) -> BTreeMap<String, ListenerSection> {
    let is_standalone = |mount: &&Mount| !matches!(mount.default, DefaultListener::Shared(_));
    let names =
        protocols.iter().flat_map(|p| p.mounts.iter().filter(is_standalone).map(|m| m.name)).chain([HTTP]);
    let off = || ListenerSection { addr: Some("off".to_owned()), ..ListenerSection::default() };
    let mut all = BTreeMap::<String, ListenerSection>::new();
    all.extend(names.map(|name| (name.to_owned(), off())));
    for listener in planned {
        let addr = Some(listener.addr.to_string());
        let vhost = Some(listener.vhost.to_string());
        let vhost = vhost.filter(|_| listener.name != CLUSTER);
        let kind = listener.is_additional().then(|| listener.kind_name.to_owned());
        let proxy_protocol = listener
            .proxy
            .as_ref()
            .map(|list| ProxyProtocolSection { trusted_proxies: list.entries().to_vec() });
        all.insert(
            listener.name.to_owned(),
            ListenerSection {
                kind,
                addr,
                vhost,
                anonymous_user: listener.anonymous_user.clone(),
                ignore_wrong_credentials: listener.ignores_wrong_credentials.then_some(true),
                tls: listener.tls.clone(),
                proxy_protocol,
                udp: listener.udp,
            },
        );
    }
    all
}

/// The resolved address of a listener; `None` if it is off.
#[derive(Debug, Clone, Copy)]
struct Address {
    addr: Option<SocketAddr>,
    is_default: bool,
}

fn resolve_address(config: &Config, name: &str, default_port: Option<u16>) -> Address {
    match config.listeners.get(name).and_then(|l| l.addr.as_deref()) {
        // After validation, "off" is the only value that does not parse.
        Some(addr) => Address { addr: addr.parse().ok(), is_default: false },
        None => Address {
            addr: default_port
                .filter(|_| !config.omits_default_listeners)
                .map(|port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)),
            is_default: true,
        },
    }
}

/// Builds the plan of one listener, or returns `None` if it is off.
fn listener(
    config: &Config,
    name: &'static str,
    address: Address,
    kind: ListenerKind,
) -> Option<ListenerPlan> {
    let vhost = config.listeners.get(name).and_then(|l| l.vhost.as_deref()).unwrap_or("/");
    let vhost = Name::new(vhost).unwrap_or_default();
    let tls = config.listeners.get(name).and_then(|l| l.tls.clone());
    address.addr.map(|addr| ListenerPlan {
        name,
        kind_name: name,
        addr,
        is_default: address.is_default,
        vhost,
        anonymous_user: config.listeners.get(name).and_then(|l| l.anonymous_user.clone()),
        ignores_wrong_credentials: config
            .listeners
            .get(name)
            .is_some_and(|l| l.ignore_wrong_credentials == Some(true)),
        tls,
        proxy: None,
        udp: None,
        kind,
    })
}

/// Rejects settings that would look encrypted but serve plain text.
fn check_tls(
    name: &str,
    mount: &Mount,
    address: Address,
    config: &Config,
    origins: &Origins,
) -> Result<(), ConfigError> {
    let has_tls = config.listeners.get(name).is_some_and(|l| l.tls.is_some());
    let message = match mount.default {
        DefaultListener::Secure(_) if address.addr.is_some() && !has_tls => {
            "this listener speaks TLS only; set certificate_file and key_file".to_owned()
        }
        DefaultListener::Shared(host) if address.is_default && has_tls => {
            format!("is served by the listener '{host}'; configure TLS there, or set addr here")
        }
        _ => return Ok(()),
    };
    let text = if has_tls { "{..}" } else { "(unset)" };
    Err(origins.error(&format!("listeners.{name}.tls"), text, message))
}

/// Rejects unknown listeners and protocols, and lets each protocol validate its own section.
fn check_names(
    protocols: &[&'static Protocol],
    config: &Config,
    origins: &Origins,
) -> Result<(), ConfigError> {
    let mut listeners: Vec<&str> = protocols.iter().flat_map(|p| p.mounts.iter().map(|m| m.name)).collect();
    listeners.push(HTTP);
    listeners.sort();
    for (name, section) in &config.listeners {
        let is_built_in = name == CLUSTER || listeners.contains(&name.as_str());
        if let Some(kind) = &section.kind {
            let is_name = (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            let detail = if !listeners.contains(&kind.as_str()) {
                format!("unknown kind; expected one of {}", listeners.join(", "))
            } else if is_built_in && kind != name {
                format!("'{name}' is a built-in listener; choose another name")
            } else if !is_name {
                format!("the listener's name must be 1 to {NAME_BYTES_MAX} letters, digits, '-' or '_'")
            } else {
                continue;
            };
            return Err(origins.error(&format!("listeners.{name}.kind"), format!("{kind:?}"), detail));
        }
        if let Some(vhost) = section.vhost.as_ref().filter(|_| name == CLUSTER) {
            return Err(origins.error(
                "listeners.cluster.vhost",
                format!("{vhost:?}"),
                "this listener has no vhost",
            ));
        }
        if !is_built_in && name != HEALTH {
            let value = section.addr.as_deref().unwrap_or("{}");
            let detail = format!("unknown listener; expected one of {}, or a `kind`", listeners.join(", "));
            let key = match section.addr {
                Some(_) => format!("listeners.{name}.addr"),
                None => format!("listeners.{name}"),
            };
            return Err(origins.error(&key, format!("{value:?}"), detail));
        }
    }
    for (name, settings) in &config.protocols {
        let key = format!("protocols.{name}");
        let Some(plugin) = protocols.iter().find(|p| p.name == name) else {
            let names: Vec<&str> = protocols.iter().map(|p| p.name).collect();
            let detail = format!("unknown protocol; expected one of {}", names.join(", "));
            return Err(origins.error(&key, masked_section(&key, settings, &detail), detail));
        };
        if plugin.listener_check().is_none() {
            plugin.validate(settings).map_err(|message| {
                origins.section_error(&key, masked_section(&key, settings, &message), message)
            })?;
        }
    }
    protocols.iter().try_for_each(|plugin| super::settings::check(plugin, config, origins))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Flags, load};

    fn no_session(_: &SessionContext) -> Box<dyn Session> {
        unreachable!("plans open no sessions")
    }

    fn no_routes(_: &framegate_adaptor_api::HttpContext) -> axum::Router {
        axum::Router::new()
    }

    fn check_size_is_even(settings: &serde_json::Value) -> Result<(), String> {
        match settings.get("size").and_then(serde_json::Value::as_u64) {
            Some(size) if size % 2 == 1 => Err("size must be even".to_owned()),
            _ => Ok(()),
        }
    }

    static TOY: Protocol = Protocol::new(
        "toy",
        &[
            Mount { name: "toy", default: DefaultListener::Port(7000), serve: Serve::Stream(no_session) },
            Mount { name: "toy-http", default: DefaultListener::Off(7001), serve: Serve::Http(no_routes) },
            Mount {
                name: "toy-secure",
                default: DefaultListener::Secure(7002),
                serve: Serve::Stream(no_session),
            },
            Mount {
                name: "toy-web",
                default: DefaultListener::Shared("http"),
                serve: Serve::Http(no_routes),
            },
        ],
    )
    .check(check_size_is_even);

    fn planned(listen: &[(&str, &str)]) -> Result<Vec<ListenerPlan>, String> {
        let listen = listen.iter().map(|(n, a)| ((*n).to_owned(), (*a).to_owned())).collect();
        let (config, origins) =
            load(None, [], &Flags { listen, ..Flags::default() }).map_err(|e| e.to_string())?;
        plan(&[&TOY], &config, &origins).map_err(|e| e.to_string())
    }

    fn describe(plan: &[ListenerPlan]) -> Vec<String> {
        let mounts = |kind: &ListenerKind| match kind {
            ListenerKind::Stream { .. } => "stream".to_owned(),
            ListenerKind::Cluster => "links".to_owned(),
            ListenerKind::Http(mounts) => mounts.iter().map(|m| m.mount.name).collect::<Vec<_>>().join("+"),
        };
        plan.iter().map(|p| format!("{} {} {} [{}]", p.name, p.addr, p.is_default, mounts(&p.kind))).collect()
    }

    #[test]
    fn defaults_are_loopback_and_shared_mounts_join_the_http_listener() {
        let plan = planned(&[]).expect("a plan");
        assert_eq!(
            describe(&plan),
            ["http 127.0.0.1:8080 true [toy-web]", "toy 127.0.0.1:7000 true [stream]"]
        );
        assert_eq!(plan[0].vhost, "/");
    }

    #[test]
    fn listeners_can_be_moved_disabled_and_enabled() {
        let plan =
            planned(&[("toy", "off"), ("toy-http", "127.0.0.1:0"), ("toy-web", "[::1]:9")]).expect("a plan");
        assert_eq!(
            describe(&plan),
            [
                "http 127.0.0.1:8080 true []",
                "toy-http 127.0.0.1:0 false [toy-http]",
                "toy-web [::1]:9 false [toy-web]"
            ]
        );
        assert_eq!(
            describe(&planned(&[("http", "off")]).expect("a plan")),
            ["toy 127.0.0.1:7000 true [stream]"]
        );
        assert_eq!(planned(&[("toy-web", "off")]).expect("a plan").len(), 2);
    }

    #[test]
    fn effective_configuration_includes_disabled_listeners() {
        let plan = planned(&[("toy", "127.0.0.1:5")]).expect("a plan");
        let text: Vec<String> = effective(&[&TOY], &plan)
            .into_iter()
            .map(|(name, l)| format!("{name} {} {}", l.addr.unwrap_or_default(), l.vhost.unwrap_or_default()))
            .collect();
        assert_eq!(text, ["http 127.0.0.1:8080 /", "toy 127.0.0.1:5 /", "toy-http off ", "toy-secure off "]);
    }

    #[test]
    fn unknown_listener_error_lists_the_known_names() {
        assert_eq!(
            planned(&[("tyo", "off")]).err().expect("refused"),
            "flag --listen: listeners.tyo.addr = \"off\": unknown listener; expected one of http, toy, toy-http, \
             toy-secure, toy-web, or a `kind`"
        );
    }

    #[test]
    fn missing_or_ineffective_tls_is_rejected() {
        let error_for = |name: &str, addr: Option<&str>, tls: bool| {
            let tls = tls.then(TlsSection::default);
            let section =
                ListenerSection { addr: addr.map(str::to_owned), tls, ..ListenerSection::default() };
            let config =
                Config { listeners: BTreeMap::from([(name.to_owned(), section)]), ..Config::default() };
            plan(&[&TOY], &config, &Origins::default()).err().map(|e| e.to_string()).unwrap_or_default()
        };
        assert!(
            error_for("toy-secure", Some("127.0.0.1:0"), false)
                .contains("toy-secure.tls = (unset): this listener speaks TLS only")
        );
        assert!(
            error_for("toy-web", None, true).contains("toy-web.tls = {..}: is served by the listener 'http'")
        );
        for (name, addr, tls) in [
            ("toy-secure", Some("127.0.0.1:0"), true),
            ("toy-secure", None, false),
            ("toy", None, true),
            ("toy-web", Some("127.0.0.1:0"), true),
        ] {
            assert_eq!(error_for(name, addr, tls), "", "{name}");
        }
    }

    #[test]
    fn additional_listeners_serve_their_kind() {
        let addr = Some("127.0.0.1:1");
        for (name, kind, addr, expected) in [
            ("a", "toy", addr, "a 127.0.0.1:1 false [stream]"),
            ("a", "http", addr, "a 127.0.0.1:1 false [toy-web]"),
            ("health", "http", addr, "health 127.0.0.1:1 false [toy-web]"),
            ("a", "toy-web", addr, "a 127.0.0.1:1 false [toy-web]"),
            ("a", "toy-http", addr, "a 127.0.0.1:1 false [toy-http]"),
            ("a", "toy-secure", addr, "listeners.a.tls = (unset): this listener speaks TLS only"),
            ("a", "toy", None, "listeners.a.addr = (unset): is required with kind"),
            ("a", "cluster", addr, "unknown kind; expected one of http, toy,"),
            ("http", "toy", addr, "'http' is a built-in listener"),
            ("a b", "toy", addr, "name must be 1 to 64 letters"),
        ] {
            let kind = Some(kind.to_owned());
            let addr = addr.map(str::to_owned);
            let section = ListenerSection { kind, addr, ..ListenerSection::default() };
            let config =
                Config { listeners: BTreeMap::from([(name.to_owned(), section)]), ..Config::default() };
            let result = plan(&[&TOY], &config, &Origins::default());
            let text = result.map_or_else(|error| error.to_string(), |plan| describe(&plan).remove(0));
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_protocol_checks_its_own_section() {
        let error_for = |value: &str, name: &str| {
            let env = [(format!("FRAMEGATE_PROTOCOLS__{name}__SIZE"), value.to_owned())];
            let (config, origins) = load(None, env, &Flags::default()).expect("a configuration");
            plan(&[&TOY], &config, &origins).err().map(|e| e.to_string())
        };
        assert_eq!(error_for("2", "TOY"), None);
        let message = error_for("3", "TOY").expect("refused");
        assert_eq!(
            message,
            "environment FRAMEGATE_PROTOCOLS__TOY__SIZE: protocols.toy = {\"size\":3}: size must be even"
        );
        let message = error_for("3", "TOYS").expect("refused");
        assert!(message.contains("unknown protocol; expected one of toy"), "{message}");
    }
}
