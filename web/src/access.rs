//! The admin API's host and origin rules, which are stricter than the listener's.

use axum::extract::Request;
use axum::http::{HeaderValue, header};
use framegate_adaptor_api::http::origin::is_outside_public_dns;
use framegate_adaptor_api::http::{UnlistedHosts, host_name, is_origin_allowed};
use framegate_management::Error;

/// Rejects cross-origin requests and, if anonymous access is on, host names that allow DNS rebinding.
pub(crate) fn check_site(request: &Request, anonymous: bool) -> Result<(), Error> {
    let headers = request.headers();
    if anonymous {
        match request.extensions().get::<UnlistedHosts>() {
            Some(hosts) => hosts.iter().try_for_each(check_host)?,
            None => headers.get_all(header::HOST).iter().try_for_each(check_host)?,
        }
    }
    if is_origin_allowed(request.uri(), headers, &serde_json::Value::Null) {
        return Ok(());
    }
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok()).unwrap_or_default();
    Err(Error::forbidden(format!("Origin '{origin}' is not this server's")))
}

fn check_host(host: &HeaderValue) -> Result<(), Error> {
    let host = host.to_str().unwrap_or_default();
    let name = host_name(host);
    if name.is_some_and(is_outside_public_dns) {
        return Ok(());
    }
    Err(Error::forbidden(format!(
        "Host '{}' is not served without credentials; add it to http.allowed_hosts, or configure users",
        name.unwrap_or(host)
    )))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;

    use super::*;

    fn headers(pairs: &[(header::HeaderName, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect()
    }

    fn check(headers: &HeaderMap) -> Result<(), Error> {
        let mut request = Request::default();
        *request.headers_mut() = headers.clone();
        check_site(&request, true)
    }

    #[test]
    fn public_host_names_are_rejected() {
        for host in [
            "127.0.0.1:8080",
            "[::1]:8080",
            "[::1]",
            "localhost:1",
            "LOCALHOST",
            "app.localhost",
            "broker:8080",
        ] {
            let mut map = HeaderMap::new();
            map.insert(header::HOST, host.parse().expect("a header"));
            assert_eq!(check(&map), Ok(()), "{host}");
        }
        for host in ["evil.example:8080", "127.0.0.1.evil.example", "", "1.2.3.4.5"] {
            let mut map = HeaderMap::new();
            map.insert(header::HOST, host.parse().expect("a header"));
            assert!(check(&map).is_err(), "{host}");
        }
        assert_eq!(check(&HeaderMap::new()), Ok(()));
    }

    #[test]
    fn cross_origin_request_is_rejected() {
        let host = (header::HOST, "127.0.0.1:8080");
        assert_eq!(check(&headers(std::slice::from_ref(&host))), Ok(()));
        assert_eq!(check(&headers(&[host.clone(), (header::ORIGIN, "http://127.0.0.1:8080")])), Ok(()));
        for origin in ["http://evil.example", "http://127.0.0.1:9", "null", "http://127.0.0.1"] {
            assert!(check(&headers(&[host.clone(), (header::ORIGIN, origin)])).is_err(), "{origin}");
        }
        assert!(check(&headers(&[(header::ORIGIN, "null")])).is_err());
    }
}
