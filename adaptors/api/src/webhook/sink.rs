//! Parsing of webhook URLs. The resolved address is checked later, by the connector.

use std::fmt;
use std::net::IpAddr;

use axum::http::Uri;

const URL_BYTES_MAX: usize = 2048;

/// The validated URL of a webhook receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sink {
    text: String,
    /// Whether the scheme is `https`.
    pub secure: bool,
    /// The host name or IP address, without brackets.
    pub host: String,
    /// The explicit port, or the scheme's default.
    pub port: u16,
    /// The value of the `Host` header.
    pub authority: String,
    /// The path and query.
    pub path: String,
}

impl Sink {
    /// Parses an absolute `https` URL, or also an `http` URL if `allow_http` is set.
    ///
    /// # Errors
    /// Returns a reason that reads as a predicate, such as "has no host".
    pub fn parse(text: &str, allow_http: bool) -> Result<Self, &'static str> {
        if text.len() > URL_BYTES_MAX {
            return Err("is longer than 2048 bytes");
        }
        if text.contains('#') {
            return Err("has a fragment");
        }
        let uri: Uri = text.parse().map_err(|_| "is not a URL")?;
        let secure = match uri.scheme_str() {
            Some("https") => true,
            Some("http") if allow_http => false,
            Some("http") => return Err("is not https, and webhooks.plain_http is not set"),
            Some(_) => return Err("is neither https nor http"),
            None => return Err("is not an absolute URL"),
        };
        let authority = uri.authority().ok_or("has no host")?;
        if authority.as_str().contains('@') {
            return Err("must not contain credentials; use sinkcredential");
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
        if host.is_empty() {
            return Err("has no host");
        }
        let port = match authority.port_u16() {
            Some(0) => return Err("must not use port 0"),
            Some(port) => port,
            // The port is empty or above 65535.
            None if authority.as_str().len() != authority.host().len() => return Err("has an invalid port"),
            None if secure => 443,
            None => 80,
        };
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let path = if path.starts_with('?') { format!("/{path}") } else { path.to_owned() };
        Ok(Self { text: text.to_owned(), secure, host, port, authority: authority.as_str().to_owned(), path })
    }

    /// Returns the host if it is an IP literal.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

impl fmt::Display for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_url_components() {
        let sink = Sink::parse("https://Hooks.Example:8443/in/1?k=v", false).unwrap();
        assert_eq!((sink.secure, sink.host.as_str(), sink.port), (true, "hooks.example", 8443));
        assert_eq!((sink.authority.as_str(), sink.path.as_str()), ("Hooks.Example:8443", "/in/1?k=v"));
        let sink = Sink::parse("http://[::1]", true).unwrap();
        assert_eq!((sink.port, sink.path.as_str(), sink.authority.as_str()), (80, "/", "[::1]"));
        assert_eq!(sink.address(), Some("::1".parse().unwrap()));
        let sink = Sink::parse("https://a.example?x=1", false).unwrap();
        assert_eq!((sink.port, sink.path.as_str(), sink.address()), (443, "/?x=1", None));
    }

    #[test]
    fn rejects_invalid_urls() {
        for (url, reason) in [
            ("http://a.example/", "plain_http"),
            ("ftp://a.example/", "neither"),
            ("/path", "absolute"),
            ("a.example", "absolute"),
            ("https://user:pw@a.example/", "credentials"),
            ("https://a.example/#x", "fragment"),
            ("https://a.example:0/", "port"),
            ("https://a.example:99999/", ""),
            ("https:///path", ""),
            ("https://b\u{fc}cher.example/", ""),
            ("https://a b/", ""),
            ("https://a.example/\r\nHost: x", ""),
            ("", ""),
        ] {
            let error = Sink::parse(url, false).unwrap_err();
            assert!(error.contains(reason), "{url}: {error}");
        }
        let long = format!("https://a.example/{}", "x".repeat(URL_BYTES_MAX));
        assert!(Sink::parse(&long, false).unwrap_err().contains("longer"));
    }
}
