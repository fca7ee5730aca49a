//! Clocks, and the time formats of the protocol.

use std::time::Duration;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::util::{SteadyClock, now_ms};

/// The current time in ms since the Unix epoch, on two clocks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// For timestamps that clients see.
    pub(crate) system_ms: u64,
    /// For timeouts and retention. It does not jump when the system clock is set.
    pub(crate) steady_ms: u64,
}

impl Now {
    #[cfg(test)]
    pub(crate) const fn at(ms: u64) -> Self {
        Self { system_ms: ms, steady_ms: ms }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    steady: SteadyClock,
    /// Aligns the steady clock with broker time, so that stored times remain comparable after a restart.
    offset_ms: i64,
}

impl Clock {
    pub(crate) fn new(http: &HttpContext) -> Self {
        Self { steady: http.state().clock(), offset_ms: http.broker.clock_offset_ms() }
    }

    pub(crate) fn now(&self) -> Now {
        Now { system_ms: now_ms(), steady_ms: self.steady.now_ms().saturating_add_signed(self.offset_ms) }
    }
}

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

fn timestamp(ms: u64) -> jiff::Timestamp {
    let timestamp = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    timestamp.unwrap_or(jiff::Timestamp::UNIX_EPOCH)
}

/// Formats an RFC 3339 timestamp in UTC, with milliseconds.
pub(crate) fn format_time(ms: u64) -> String {
    format!("{:.3}", timestamp(ms))
}

/// Parses an RFC 3339 timestamp.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok()
}

/// Formats an HTTP date.
pub(crate) fn http_date(ms: u64) -> String {
    timestamp(ms).strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_and_parses_times() {
        assert_eq!(format_time(1_767_225_600_000), "2026-01-01T00:00:00.000Z");
        assert_eq!(parse_time("2026-01-01T00:00:00.007Z"), Some(1_767_225_600_007));
        assert_eq!(parse_time("yesterday"), None);
        assert_eq!(http_date(1_767_225_600_999), "Thu, 01 Jan 2026 00:00:00 GMT");
    }
}
