//! The entries of `http.allowed_origins` and `cors_origins`, and the origins that they match.

use std::net::IpAddr;

use super::host_name;

/// What a valid entry looks like, for error messages.
pub(super) const EXPECTED: &str = "expected '*' or an origin without a path, such as 'https://app.example.org', \
    'https://*.example.org', 'http://app.example.org:*' or 'capacitor://localhost'";

/// An origin, or an entry that may have wildcards.
struct Parts<'a> {
    scheme: &'a str,
    /// Whether the host started with `*.`, which `host` omits.
    is_suffix: bool,
    host: &'a str,
    port: Port,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Any,
    /// An application's scheme has no default port.
    Absent,
    Number(u16),
}

impl<'a> Parts<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        let (is_suffix, rest) = rest.strip_prefix("*.").map_or((false, rest), |rest| (true, rest));
        let (authority, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((authority, "*")) => (authority, Port::Any),
            Some((_, port)) => (rest, Port::Number(port.parse().ok()?)),
            None if scheme.eq_ignore_ascii_case("http") => (rest, Port::Number(80)),
            None if scheme.eq_ignore_ascii_case("https") => (rest, Port::Number(443)),
            None => (rest, Port::Absent),
        };
        let host = host_name(authority)?;
        let has_two_ports = port == Port::Any && authority.trim_matches(['[', ']']) != host;
        let has_labels = !host.strip_suffix('.').unwrap_or(host).split('.').any(str::is_empty);
        let is_valid = is_scheme && has_labels && !has_two_ports;
        (is_valid && !(is_suffix && host.parse::<IpAddr>().is_ok())).then_some(Self {
            scheme,
            is_suffix,
            host,
            port,
        })
    }

    fn covers(&self, origin: &Parts<'_>) -> bool {
        let is_host = |host: &str| host.eq_ignore_ascii_case(self.host);
        let covers_host = match self.is_suffix {
            true => origin.host.match_indices('.').any(|(dot, _)| is_host(&origin.host[dot + 1..])),
            false => is_host(origin.host),
        };
        covers_host
            && self.scheme.eq_ignore_ascii_case(origin.scheme)
            && (self.port == Port::Any || self.port == origin.port)
    }
}

pub(super) fn is_valid(entry: &str) -> bool {
    entry == "*" || Parts::parse(entry).is_some()
}

/// Returns whether `entry` names `origin`, ignoring case and a trailing slash. The entry `*` names none.
pub(super) fn matches(entry: &str, origin: &str) -> bool {
    let entry = entry.trim_end_matches('/');
    let origin = origin.trim_end_matches('/');
    if origin.is_empty() || origin.contains('*') {
        return false;
    }
    entry.eq_ignore_ascii_case(origin)
        || Parts::parse(entry).zip(Parts::parse(origin)).is_some_and(|(entry, origin)| entry.covers(&origin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_whole_labels_and_ports() {
        for (entry, origin, expected) in [
            ("https://*.a.example", "https://x.a.example", true),
            ("https://*.a.example", "https://X.y.A.example", true),
            ("https://*.a.example", "https://a.example", false),
            ("https://*.a.example", "https://.a.example", false),
            ("https://*.a.example", "https://xa.example", false),
            ("https://*.a.example", "https://x.a.example.org", false),
            ("https://*.a.example", "https://x.example/.a.example", false),
            ("https://*.a.example", "https://*.a.example", false),
            ("https://*.a.example", "http://x.a.example", false),
            ("https://*.a.example", "https://x.a.example:8443", false),
            ("https://*.a.example:*", "https://x.a.example:8443", true),
            ("http://[::1]:*", "http://[::1]", true),
            ("https://a.example:443/", "https://a.example", true),
            ("https://a.example", "https://x.a.example", false),
            ("tauri://localhost", "tauri://localhost", true),
            ("tauri://localhost", "capacitor://localhost", false),
            ("*", "*", false),
            ("*", "https://a.example", false),
        ] {
            assert_eq!(matches(entry, origin), expected, "{entry} and {origin}");
        }
    }

    #[test]
    fn entries_that_no_browser_can_match_are_invalid() {
        for entry in
            ["*", "http://[::1]", "http://[::1]:80", "chrome-extension://abc", "https://*.a.example:*"]
        {
            assert!(is_valid(entry), "{entry}");
        }
        let hosts = ["", "*", "a*.b", "*a.b", "a.*.b", "*.*.b", "a..b", "a/", "a/b", "u@a", "*.10.0.0.1"];
        let ports = ["a:", "a:x", "a:65536", "a:+1", "a:8*", "a:1:*", "[::1]:1:*"];
        for entry in hosts.iter().chain(&ports).map(|authority| format!("https://{authority}")) {
            assert!(!is_valid(&entry), "{entry}");
        }
        assert!(!is_valid("null") && !is_valid("a.example") && !is_valid("*://a.example"));
    }
}
