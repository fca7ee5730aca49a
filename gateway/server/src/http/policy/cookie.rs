//! Reads the login cookie, and decides whether the page that caused a request may use it.
//!
//! Browsers attach cookies to requests of any page, and `SameSite` does not separate subdomains. The cookie
//! therefore counts only if headers that scripts cannot set identify a trusted page.
//!
//! Any other credentials take precedence over the cookie. An expired cookie is refused even for a public topic. Two
//! different values are refused too, because another subdomain may have planted one. A name that starts with `__Host-`
//! prevents that. Over plain HTTP, a same-origin `GET` with `fetch` needs `X-Requested-With`.

use axum::http::{HeaderMap, header};
use framegate_adaptor_api::http::FORWARDED_PROTO;
use framegate_adaptor_api::http::origin::OriginAccess;
use framegate_adaptor_api::session::Secret;

use super::browser::origin_of;
use crate::config::{ConfigError, HttpSection, Origins};

/// The name of the cookie whose value is a token.
#[derive(Clone)]
pub(super) struct LoginCookie(String);

impl LoginCookie {
    /// Validates `login_cookie`. Returns `None` if it is empty.
    pub(super) fn new(section: &HttpSection, sources: &Origins) -> Result<Option<Self>, ConfigError> {
        let name = &section.login_cookie;
        // A cookie name is a token of RFC 9110.
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)) {
            let expected = "expected the name of a cookie, such as \"__Host-framegate\"";
            return Err(sources.error("http.login_cookie", format!("{name:?}"), expected));
        }
        Ok((!name.is_empty()).then(|| Self(name.clone())))
    }

    /// Returns the cookie's value, unless it is missing or was cleared.
    ///
    /// Different values yield an empty token, which fails: another subdomain may have planted one of them.
    pub(super) fn token(&self, headers: &HeaderMap) -> Option<Secret> {
        // Other cookies may contain any bytes.
        let lines = headers.get_all(header::COOKIE).into_iter();
        let mut values = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
            .filter_map(|pair| pair.trim_ascii().strip_prefix(self.0.as_bytes())?.strip_prefix(b"="))
            .map(|value| value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(value))
            .filter(|value| !value.is_empty());
        let first = values.next()?;
        let token = if values.all(|value| value == first) { first } else { &[] };
        Some(Secret(String::from_utf8_lossy(token).into_owned()))
    }
}

/// Returns whether a script of a listed origin, or of the server's own, sent the request.
pub(super) fn is_from_trusted_page(headers: &HeaderMap, access: OriginAccess) -> bool {
    let header = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    // Behind a proxy that is not trusted, HTTPS looks like HTTP, so only a downgrade can be recognized.
    let is_own = |origin: &str| {
        let is_https = header(FORWARDED_PROTO.as_str()) == Some("https");
        let authority =
            origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://").filter(|_| !is_https));
        authority.zip(header("host")).is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host))
    };
    match (header("origin"), header("sec-fetch-site")) {
        (Some(_), _) if access == OriginAccess::Listed => true,
        (Some(origin), site) => is_own(origin) && site != Some("cross-site"),
        // Images and links do not count even on the server's own pages, where users may have posted them.
        (None, Some(site)) => {
            site == "same-origin" && header("sec-fetch-dest").is_none_or(|to| to == "empty")
        }
        // Over plain HTTP, browsers send no fetch metadata.
        (None, None) => {
            let is_script =
                header("accept") == Some("text/event-stream") || header("x-requested-with").is_some();
            is_script && header("referer").map(origin_of).is_some_and(is_own)
        }
    }
}
