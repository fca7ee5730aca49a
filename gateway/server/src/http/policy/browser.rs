//! Protects a listener that admits anonymous clients from cross-site requests and DNS rebinding.
//!
//! Credentials in a request do not exempt it. Some protocols treat an unknown token as an anonymous login, and a
//! WebSocket's login follows its upgrade.
//!
//! Over plain HTTP, a page needs a referrer or `X-Requested-With` to take messages. A script can sometimes hide that it
//! runs in a browser, so these checks are no substitute for credentials.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use framegate_adaptor_api::http::cors::Cors;
use framegate_adaptor_api::http::origin::{OriginPolicy, is_loopback, is_outside_public_dns};
use framegate_adaptor_api::http::{UnlistedHosts, host_name};

use crate::config::{Config, ConfigError, Origins};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Why a browser request was refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("host {0:?} is not allowed: add it to http.allowed_hosts")]
    Host(HeaderValue),
    #[error("origin {0:?} is not allowed: add it to http.allowed_origins")]
    Origin(String),
    #[error(
        "a cross-site request without an Origin header is not allowed: send it from a script of a page in \
         http.allowed_origins"
    )]
    CrossSite,
}

impl Refusal {
    /// The `code` of the problem document.
    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::Host(_) => "host_refused",
            Self::Origin(_) | Self::CrossSite => "origin_refused",
        }
    }
}

/// The hosts and origins that browsers may use in addition to loopback.
#[derive(Clone)]
pub(super) struct AllowList {
    hosts: Vec<String>,
    origins: Vec<String>,
}

impl AllowList {
    /// Validates `allowed_hosts`, `allowed_origins` and each protocol's `cors_origins`.
    pub(super) fn new(config: &Config, sources: &Origins) -> Result<Self, ConfigError> {
        let section = &config.http;
        let mut list = Self { hosts: Vec::new(), origins: Vec::new() };
        for host in &section.allowed_hosts {
            let Some(name) = host_name(host).filter(|name| *name == host.trim_matches(['[', ']'])) else {
                let expected = "expected a host without scheme or port, such as \"broker.example.org\"";
                return Err(sources.error("http.allowed_hosts", format!("{host:?}"), expected));
            };
            list.hosts.push(name.to_owned());
        }
        let check = |key: &str, origin: &str| {
            OriginPolicy::check_entry(origin.trim_end_matches('/'))
                .map_err(|expected| sources.error(key, format!("{origin:?}"), expected))
        };
        section.allowed_origins.iter().try_for_each(|origin| check("http.allowed_origins", origin))?;
        for (name, settings) in &config.protocols {
            let entries = settings["cors_origins"].as_array().into_iter().flatten();
            // bunqueue's list can admit pages that were opened from a file.
            for origin in entries.filter_map(serde_json::Value::as_str).filter(|origin| *origin != "null") {
                check(&format!("protocols.{name}.cors_origins"), origin)?;
            }
        }
        list.add_origins(section.allowed_origins.iter().map(String::as_str));
        Ok(list)
    }

    pub(super) fn origins(&self) -> &[String] {
        &self.origins
    }

    /// Returns the `Content-Security-Policy` that lets only the server's own pages and listed ones embed a response.
    pub(super) fn frame_ancestors(&self) -> HeaderValue {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"+-._:/*".contains(&byte);
        let mut policy = "frame-ancestors 'self'".to_owned();
        for origin in &self.origins {
            if origin != "*" && origin.bytes().all(is_plain) {
                policy.push(' ');
                policy.push_str(origin);
            }
        }
        HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static("frame-ancestors 'self'"))
    }

    /// Allows more origins.
    pub(super) fn add_origins<'a>(&mut self, origins: impl Iterator<Item = &'a str>) {
        self.origins.extend(origins.map(|origin| origin.trim_end_matches('/').to_owned()));
    }

    /// Selects the host values that `allowed_hosts` does not cover.
    pub(super) fn unlisted<'a>(&self, hosts: impl Iterator<Item = &'a HeaderValue>) -> UnlistedHosts {
        let is_listed = |host: &HeaderValue| {
            let name = host_name(text(host)).unwrap_or_default();
            self.hosts.iter().any(|listed| listed.eq_ignore_ascii_case(name))
        };
        hosts.filter(|host| !is_listed(host)).cloned().collect()
    }

    /// Refuses a [browser](is_browser) request unless the page that sent it is loopback, listed or the server's own.
    pub(super) fn check(&self, request: &Request, hosts: &UnlistedHosts) -> Result<(), Refusal> {
        let headers = request.headers();
        let header = |name| headers.get(name).map(text);
        if self.allows_all() || header("origin").is_some_and(|origin| self.names(origin)) {
            return Ok(());
        }
        // After DNS rebinding, a foreign page looks like the server's own. WebSocket libraries send the server's
        // origin too, but a page cannot change the `User-Agent` of its handshake.
        let is_library = headers.contains_key(header::SEC_WEBSOCKET_VERSION) && !has_browser_agent(headers);
        if !is_library && let Some(host) = hosts.iter().find(|host| !self.allows_host(text(host))) {
            return Err(Refusal::Host(host.clone()));
        }
        // Neither a preflight nor following a link to the start page reads or changes data.
        let is_link =
            request.method() == Method::GET && request.uri().path() == "/" && header("origin").is_none();
        if is_link || request.method() == Method::OPTIONS {
            return Ok(());
        }
        let host = header("host").unwrap_or_default();
        match (header("origin").or_else(|| header("referer").map(origin_of)), header("sec-fetch-site")) {
            (Some(origin), _) if self.allows_origin(origin, host) => Ok(()),
            (Some(origin), _) => Err(Refusal::Origin(origin.to_owned())),
            (None, None | Some("none" | "same-origin")) => Ok(()),
            (None, Some("same-site")) if is_loopback(host) => Ok(()),
            (None, Some(_)) => Err(Refusal::CrossSite),
        }
    }

    /// Returns whether a request that passed [`check`](Self::check) may still come from a page that is not allowed.
    /// Over plain HTTP, browsers send fetch metadata only to loopback, and a page can withhold the referrer.
    pub(super) fn is_from_unknown_page(&self, headers: &HeaderMap) -> bool {
        !self.allows_all()
            && ![header::ORIGIN, header::REFERER, FETCH_SITE].iter().any(|name| headers.contains_key(name))
            && !headers.get(header::HOST).is_some_and(|host| is_loopback(text(host)))
    }

    fn allows_all(&self) -> bool {
        self.origins.iter().any(|origin| origin == "*")
    }

    fn allows_host(&self, host: &str) -> bool {
        let mut listed = self.origins.iter().filter_map(|origin| authority(origin));
        // The wildcard address leads to loopback, but browsers do not give it loopback's protections.
        let is_wildcard =
            |name: &str| name.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_unspecified());
        host_name(host).is_some_and(|name| is_outside_public_dns(name) && !is_wildcard(name))
            || listed.any(|listed| listed.eq_ignore_ascii_case(host))
            || ["http", "https"].iter().any(|scheme| self.lists(&format!("{scheme}://{host}")))
    }

    fn allows_origin(&self, origin: &str, host: &str) -> bool {
        self.names(origin) || authority(origin).is_some_and(|page| page.eq_ignore_ascii_case(host))
    }

    /// Returns whether an origin is allowed whichever host it calls.
    fn names(&self, origin: &str) -> bool {
        authority(origin).is_some_and(is_loopback) || self.lists(origin)
    }

    fn lists(&self, origin: &str) -> bool {
        origin.parse().is_ok_and(|origin| Cors::new(&self.origins).allows(&origin))
    }
}

/// Returns whether a browser sent the request.
///
/// A same-origin `GET` over plain HTTP, as after DNS rebinding, has neither `Origin` nor `Sec-Fetch-Site`, so
/// `User-Agent` is checked too. Every browser's mentions Gecko, whereas tools such as PowerShell also claim
/// to be Mozilla.
pub(super) fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.contains_key(FETCH_SITE) || has_browser_agent(headers)
}

fn has_browser_agent(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| text(agent).contains("Gecko"))
}

fn authority(origin: &str) -> Option<&str> {
    origin.split_once("://").map(|(_, authority)| authority)
}

/// Returns the scheme and authority of a URL, which end at its third slash.
pub(super) fn origin_of(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(path, _)| &url[..path])
}

fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or_default()
}
