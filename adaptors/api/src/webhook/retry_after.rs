//! The `Retry-After` response header (RFC 9110, section 10.2.3).

use std::time::{Duration, SystemTime};

use axum::http::HeaderMap;
use axum::http::header::RETRY_AFTER;

/// The delay that a response asks for, as seconds or as a date. The caller must cap it.
#[must_use]
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(Duration::from_secs(text.parse().unwrap_or(u64::MAX)));
    }
    // Some servers send an RFC 2822 date, with a numeric time zone.
    let email_date = || jiff::fmt::rfc2822::parse(text).ok()?.timestamp().try_into().ok();
    let date = httpdate::parse_http_date(text).ok().or_else(email_date)?;
    Some(date.duration_since(now).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_seconds_and_every_http_date_format() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_159_192);
        for (text, seconds) in [
            ("8", Some(8)),
            ("Fri, 25 Dec 2026 00:40:00 GMT", Some(8)),
            ("Friday, 25-Dec-26 00:40:00 GMT", Some(8)),
            ("Fri Dec 25 00:40:00 2026", Some(8)),
            ("Fri, 25 Dec 2026 01:40:00 +0100", Some(8)),
            ("Sun Nov  6 08:49:37 1994", Some(0)),
            ("99999999999999999999999", Some(u64::MAX)),
            ("-1", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
