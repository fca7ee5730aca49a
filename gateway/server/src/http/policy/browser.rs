//! Protects a server without credentials from cross-site requests and DNS rebinding.
//!
//! Credentials in a request do not exempt it. Such a server has no secrets, and some protocols treat an
//! unknown token as an anonymous login.
//!
//! Over plain HTTP, a page needs a referrer or `X-Requested-With` to take messages. A script can sometimes hide that it
//! runs in a browser, so these checks are no substitute for credentials.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use framegate_adaptor_api::http::cors::Cors;
use framegate_adaptor_api::http::origin::{OriginPolicy, is_loopback};
use framegate_adaptor_api::http::{UnlistedHosts, host_name};

use crate::config::{Config, ConfigError, HttpSection, Origins};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Why a browser request was refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("host {0:?} is not allowed: add it to http.allowed_hosts, or configure credentials")]
    Host(HeaderValue),
    #[error("origin {0:?} is not allowed: add it to http.allowed_origins, or configure credentials")]
    Origin(String),
    #[error("cross-site requests without an Origin header are not allowed")]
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
    /// Validates `allowed_hosts` and `allowed_origins`.
    pub(super) fn new(section: &HttpSection, sources: &Origins) -> Result<Self, ConfigError> {
        let mut list = Self { hosts: Vec::new(), origins: Vec::new() };
        for host in &section.allowed_hosts {
            let Some(name) = host_name(host).filter(|name| *name == host.trim_matches(['[', ']'])) else {
                let expected = "expected a host without scheme or port, such as \"broker.example.org\"";
                return Err(sources.error("http.allowed_hosts", format!("{host:?}"), expected));
            };
            list.hosts.push(name.to_owned());
        }
        for origin in &section.allowed_origins {
            let entry = origin.trim_end_matches('/');
            // Release 0.1.1 accepted any scheme and port, so those only cause a warning.
            if authority(entry).and_then(host_name).is_none() {
                OriginPolicy::check_entry(entry).map_err(|expected| {
                    sources.error("http.allowed_origins", format!("{origin:?}"), expected)
                })?;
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

    /// Refuses a [browser](is_browser) request unless its host and the page that sent it are loopback or listed.
    pub(super) fn check(&self, request: &Request, hosts: &UnlistedHosts) -> Result<(), Refusal> {
        let headers = request.headers();
        if self.allows_all() {
            return Ok(());
        }
        if let Some(host) = hosts.iter().find(|host| !self.allows_host(text(host))) {
            return Err(Refusal::Host(host.clone()));
        }
        let header = |name| headers.get(name).map(text);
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
        is_loopback(host)
            || listed.any(|listed| listed.eq_ignore_ascii_case(host))
            || ["http", "https"].iter().any(|scheme| self.lists(&format!("{scheme}://{host}")))
    }

    fn allows_origin(&self, origin: &str, host: &str) -> bool {
        authority(origin).is_some_and(|page| is_loopback(page) || page.eq_ignore_ascii_case(host))
            || self.lists(origin)
    }

    fn lists(&self, origin: &str) -> bool {
        origin.parse().is_ok_and(|origin| Cors::new(&self.origins).allows(&origin))
    }
}

/// Names the invalid origins that do not stop the server, because earlier releases started with them.
pub(super) fn origin_warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut check = |key: &str, entry: &str| {
        // bunqueue's list can admit pages that were opened from a file.
        if let Err(expected) = OriginPolicy::check_entry(entry.trim_end_matches('/'))
            && entry != "null"
        {
            warnings.push(format!("{key} = {entry:?}: {expected}"));
        }
    };
    for entry in &config.http.allowed_origins {
        check("http.allowed_origins", entry);
    }
    for (name, settings) in &config.protocols {
        let entries = settings["cors_origins"].as_array().into_iter().flatten();
        for entry in entries.filter_map(serde_json::Value::as_str) {
            check(&format!("protocols.{name}.cors_origins"), entry);
        }
    }
    warnings
}

/// Returns whether a browser sent the request.
///
/// A same-origin `GET` over plain HTTP, as after DNS rebinding, has neither `Origin` nor `Sec-Fetch-Site`, so
/// `User-Agent` is checked too. Every browser's mentions Gecko, whereas tools such as PowerShell also claim
/// to be Mozilla.
pub(super) fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN)
        || headers.contains_key(FETCH_SITE)
        || headers.get(header::USER_AGENT).is_some_and(|agent| text(agent).contains("Gecko"))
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
