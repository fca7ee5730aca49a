//! Headers of the `OPTIONS` validation handshake (CloudEvents webhooks 1.0.2, "Abuse Protection").

use axum::http::{HeaderMap, HeaderName, HeaderValue};

pub(crate) const REQUEST_ORIGIN: HeaderName = HeaderName::from_static("webhook-request-origin");
const REQUEST_CALLBACK: HeaderName = HeaderName::from_static("webhook-request-callback");
const REQUEST_RATE: HeaderName = HeaderName::from_static("webhook-request-rate");
const ALLOWED_ORIGIN: &str = "webhook-allowed-origin";
const ALLOWED_RATE: &str = "webhook-allowed-rate";

/// The receiver's permission to send events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Consent {
    /// Requests per minute. `None` means unlimited.
    pub(crate) rate: Option<u32>,
}

pub(crate) fn request_headers(origin: &str, rate: Option<u32>, callback: Option<&str>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let mut put = |name, text: &str| {
        if let Ok(value) = HeaderValue::try_from(text) {
            headers.insert(name, value);
        }
    };
    put(REQUEST_ORIGIN, origin);
    if let Some(rate) = rate {
        put(REQUEST_RATE, &rate.to_string());
    }
    if let Some(callback) = callback {
        put(REQUEST_CALLBACK, callback);
    }
    headers
}

/// Checks the response headers for consent. The status code is irrelevant.
pub(crate) fn consent(
    response: &HeaderMap,
    origin: &str,
    rate: Option<u32>,
) -> Result<Consent, &'static str> {
    let allowed = response.get(ALLOWED_ORIGIN).ok_or("the receiver did not send WebHook-Allowed-Origin")?;
    let allowed_origin = allowed.as_bytes().trim_ascii();
    if allowed_origin != b"*" && !allowed_origin.eq_ignore_ascii_case(origin.as_bytes()) {
        return Err("the receiver's WebHook-Allowed-Origin does not match this server's origin");
    }
    match allowed_rate(response)? {
        Some(rate) => Ok(Consent { rate }),
        None if rate.is_some() => Err("the receiver did not send the requested WebHook-Allowed-Rate"),
        None => Ok(Consent { rate: None }),
    }
}

/// Parses `WebHook-Allowed-Rate`. Returns `None` if it is absent and `Some(None)` for `*`.
pub(crate) fn allowed_rate(response: &HeaderMap) -> Result<Option<Option<u32>>, &'static str> {
    let Some(value) = response.get(ALLOWED_RATE) else { return Ok(None) };
    match value.to_str().map(str::trim) {
        Ok("*") => Ok(Some(None)),
        Ok(text) => match text.parse() {
            Ok(rate) if rate > 0 => Ok(Some(Some(rate))),
            _ => Err("the receiver's WebHook-Allowed-Rate must be * or a positive integer"),
        },
        Err(_) => Err("the receiver's WebHook-Allowed-Rate is not ASCII"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(n, v)| (HeaderName::from_static(n), HeaderValue::from_static(v)));
        pairs.collect()
    }

    #[test]
    fn consent_requires_the_origin_and_any_requested_rate() {
        type Case = (&'static [(&'static str, &'static str)], Option<u32>, Option<Option<u32>>);
        let cases: [Case; 10] = [
            (&[(ALLOWED_ORIGIN, "*")], None, Some(None)),
            (&[(ALLOWED_ORIGIN, "Me.Example")], None, Some(None)),
            (&[(ALLOWED_ORIGIN, "you.example")], None, None),
            (&[], None, None),
            (&[(ALLOWED_ORIGIN, "*"), (ALLOWED_RATE, "*")], Some(9), Some(None)),
            (&[(ALLOWED_ORIGIN, "*"), (ALLOWED_RATE, "60")], Some(9), Some(Some(60))),
            (&[(ALLOWED_ORIGIN, "*"), (ALLOWED_RATE, "60")], None, Some(Some(60))),
            (&[(ALLOWED_ORIGIN, "*")], Some(9), None),
            (&[(ALLOWED_ORIGIN, "*"), (ALLOWED_RATE, "0")], Some(9), None),
            (&[(ALLOWED_RATE, "*")], Some(9), None),
        ];
        for (headers, requested, expected) in cases {
            let actual =
                consent(&response(headers), "me.example", requested).ok().map(|consent| consent.rate);
            assert_eq!(actual, expected, "{headers:?} {requested:?}");
        }
    }

    #[test]
    fn request_contains_only_the_configured_headers() {
        let headers = request_headers("me.example", Some(60), Some("https://me.example/cb"));
        assert_eq!(headers[REQUEST_ORIGIN], "me.example");
        assert_eq!(
            (&headers[REQUEST_RATE], &headers[REQUEST_CALLBACK]),
            (&HeaderValue::from(60), &HeaderValue::from_static("https://me.example/cb"))
        );
        assert_eq!(request_headers("me.example", None, None).len(), 1);
    }
}
