//! Negotiates, sends and checks heart-beats.

use std::time::Duration;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::internal::{Bounded, parse_section};
use framegate_adaptor_api::serde::Deserialize;
use framegate_adaptor_api::serde_json::Value;

use crate::codec::invalid;

#[derive(Deserialize)]
#[serde(crate = "framegate_adaptor_api::serde", default, deny_unknown_fields)]
struct Settings {
    #[serde(deserialize_with = "Bounded::<20, 3_600_000>::integer")]
    heartbeat_min_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { heartbeat_min_ms: 1000 }
    }
}

/// Reads `heartbeat_min_ms`, the only key of the configuration section.
pub(crate) fn min_interval_ms(section: &Value) -> Result<u64, String> {
    Ok(parse_section::<Settings>(crate::NAME, section)?.heartbeat_min_ms)
}

#[derive(Default)]
pub(crate) struct Heartbeat {
    /// The negotiated intervals. Zero disables a direction.
    send: Duration,
    receive: Duration,
    last_sent: Duration,
    last_received: Duration,
    has_received: bool,
}

impl Heartbeat {
    /// Accepts the intervals of a client's `heart-beat` header, raising them to `min_ms`.
    pub(crate) fn negotiate(header: Option<&str>, min_ms: u64) -> Result<Self, String> {
        let header = header.unwrap_or("0,0");
        let interval = |text: &str| {
            let ms = u64::from(text.trim().parse::<u32>().ok()?);
            Some(Duration::from_millis(if ms == 0 { 0 } else { ms.max(min_ms) }))
        };
        let (receive, send) = header
            .split_once(',')
            .and_then(|(outgoing, incoming)| interval(outgoing).zip(interval(incoming)))
            .ok_or_else(|| {
                invalid("heart-beat", header, "expected two intervals in ms, such as 10000,10000")
            })?;
        Ok(Self { send, receive, has_received: true, ..Self::default() })
    }

    /// Returns the `heart-beat` header of `CONNECTED`.
    pub(crate) fn header(&self) -> String {
        format!("{},{}", self.send.as_millis(), self.receive.as_millis())
    }

    pub(crate) fn record_activity(&mut self) {
        self.has_received = true;
    }

    /// Sends a heart-beat if one is due, and returns the time until the next call.
    ///
    /// Fails if the client has been silent for two intervals.
    pub(crate) fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, String> {
        if std::mem::take(&mut self.has_received) {
            self.last_received = now;
        }
        let mut wait = Duration::MAX;
        if !self.receive.is_zero() {
            if now.saturating_sub(self.last_received) >= 2 * self.receive {
                return Err(format!("no heart-beat received for {} ms", 2 * self.receive.as_millis()));
            }
            wait = self.receive / 2;
        }
        if !self.send.is_zero() {
            // Sending at half the interval leaves a margin for delays.
            if now >= self.last_sent + self.send / 2 {
                self.last_sent = now;
                out.put(b"\n");
                out.end_packet();
            }
            wait = wait.min((self.last_sent + self.send / 2).saturating_sub(now));
        }
        Ok(wait)
    }
}
