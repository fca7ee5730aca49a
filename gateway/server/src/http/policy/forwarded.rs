//! Determines the client's address, scheme, host and path prefix, from the connection or a trusted proxy.
//!
//! The client's address is the rightmost entry of `X-Forwarded-For` that is not a trusted proxy. An entry that is not
//! an address, such as `unknown`, becomes 0.0.0.0, so that it never counts as local.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use framegate_adaptor_api::http::origin::is_loopback;
use framegate_adaptor_api::http::{FORWARDED_PREFIX, FORWARDED_PROTO, host_name};

use crate::config::{ConfigError, HttpSection, Origins};
use crate::listeners::ProxyList;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// The address of a forwarded client whose own is not known. It never counts as local.
pub(super) const UNKNOWN_CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// The length of a client's address in a message.
const SHOWN_CHARS_MAX: usize = 64;

/// The peers whose `X-Forwarded-*` headers are honoured.
#[derive(Clone)]
pub(super) struct TrustedProxies(ProxyList);

impl TrustedProxies {
    /// Parses `trusted_proxies`.
    pub(super) fn new(section: &HttpSection, origins: &Origins) -> Result<Self, ConfigError> {
        ProxyList::parse("http.trusted_proxies", &section.trusted_proxies, origins).map(Self)
    }

    /// Rewrites `Host`, `X-Forwarded-Proto`, `X-Forwarded-Prefix` and the `peer` address for the routes.
    /// Returns the `Host` value that `X-Forwarded-Host` replaced.
    ///
    /// # Errors
    /// A trusted proxy sent an invalid header.
    pub(super) fn normalize(
        &self,
        request: &mut Request,
        peer: &mut Option<SocketAddr>,
        tls: bool,
    ) -> Result<Option<HeaderValue>, String> {
        // `:authority` and an absolute request target override `Host` (RFC 9113 8.3.1, RFC 9112 3.2.2).
        if let Some(host) = request.uri().authority().and_then(|authority| authority.as_str().parse().ok()) {
            request.headers_mut().insert(header::HOST, host);
        }
        let mut scheme = None;
        let mut host = None;
        let mut prefix = None;
        if peer.is_some_and(|peer| self.0.contains(peer)) {
            let headers = request.headers();
            scheme = last_value(headers, &FORWARDED_PROTO, "http or https", parse_scheme)?;
            host =
                last_value(headers, &FORWARDED_HOST, "HOST[:PORT]", |host| host_name(host).and(Some(host)))?;
            prefix = last_value(headers, &FORWARDED_PREFIX, "a path such as /broker", parse_prefix)?;
            if let Some(client) = self.client(headers) {
                *peer = Some(client);
                request.extensions_mut().insert(ConnectInfo(client));
            }
        }
        let scheme = scheme.or_else(|| tls.then(|| HeaderValue::from_static("https")));
        let headers = request.headers_mut();
        for (name, value) in [(FORWARDED_PROTO, scheme), (FORWARDED_PREFIX, prefix)] {
            match value {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            };
        }
        Ok(host.and_then(|host| headers.insert(header::HOST, host)))
    }

    /// Finds the rightmost address that is not a trusted proxy. The client controls everything to its left.
    fn client(&self, headers: &HeaderMap) -> Option<SocketAddr> {
        let parse = |hop: &[u8]| -> Option<SocketAddr> {
            let hop = str::from_utf8(hop).ok()?;
            hop.parse().or_else(|_| hop.parse().map(|ip| SocketAddr::new(ip, 0))).ok()
        };
        let mut client = None;
        for hop in elements(headers, &FORWARDED_FOR).rev().take_while(|hop| !hop.is_empty()) {
            // An entry such as `unknown` must not leave the client with the proxy's address, which may be local.
            let Some(hop) = parse(hop) else { return Some(UNKNOWN_CLIENT) };
            client = Some(hop);
            if !self.0.contains(hop) {
                break;
            }
        }
        client
    }
}

/// Returns a client beyond loopback for which a proxy has forwarded the request. The result can only deny access, so
/// every entry counts, whether or not the proxy is trusted.
pub(super) fn remote_client(headers: &HeaderMap) -> Option<String> {
    let parameters =
        elements(headers, &header::FORWARDED).flat_map(|element| element.split(|byte| *byte == b';'));
    let standard = parameters.filter_map(|parameter| {
        let (name, value) = parameter.trim_ascii().split_at_checked(4)?;
        name.eq_ignore_ascii_case(b"for=").then_some(value)
    });
    let is_local = |client: &str| {
        client.parse().map_or_else(|_| is_loopback(client), |ip: IpAddr| ip.to_canonical().is_loopback())
    };
    elements(headers, &FORWARDED_FOR)
        .chain(elements(headers, &REAL_IP))
        .chain(standard)
        .map(String::from_utf8_lossy)
        .find(|client| !client.is_empty() && !is_local(client.trim_matches('"')))
        .map(|client| client.trim_matches('"').chars().take(SHOWN_CHARS_MAX).collect())
}

/// The elements of a comma-separated header, over all its lines.
fn elements<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Parses the last element of a header, which the nearest proxy wrote.
fn last_value(
    headers: &HeaderMap,
    name: &HeaderName,
    expected: &str,
    parse: fn(&str) -> Option<&str>,
) -> Result<Option<HeaderValue>, String> {
    let Some(last) = elements(headers, name).next_back().filter(|last| !last.is_empty()) else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(last);
    let value = parse(&text).and_then(|value| value.parse().ok());
    value.map(Some).ok_or_else(|| format!("invalid {name} {text:?}: expected {expected}"))
}

fn parse_scheme(text: &str) -> Option<&str> {
    // Some proxies report WebSocket upgrades as `ws` or `wss`.
    match text.to_ascii_lowercase().as_str() {
        "http" | "ws" => Some("http"),
        "https" | "wss" => Some("https"),
        _ => None,
    }
}

fn parse_prefix(text: &str) -> Option<&str> {
    let is_path = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%:@+=".contains(&byte));
    (text.starts_with('/') && is_path).then(|| text.trim_end_matches('/'))
}
