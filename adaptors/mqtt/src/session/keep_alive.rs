//! Closes a connection that is silent for one and a half times its Keep Alive.
//!
//! Only `tick` knows the time. A busy connection is therefore sampled, and a quiet one asks for a tick when it
//! receives something, so that an idle connection is not woken in between.

use std::time::Duration;

use crate::codec::{Fault, reason};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct KeepAlive {
    /// Zero disables the timeout.
    seconds: u16,
    /// The age of the connection at that time.
    last_received_us: u64,
    has_received: bool,
    is_quiet: bool,
}

impl KeepAlive {
    pub(super) fn new(seconds: u16) -> Self {
        Self { seconds, has_received: true, ..Self::default() }
    }

    pub(super) fn seconds(&self) -> u16 {
        self.seconds
    }

    /// Returns whether a tick is needed now.
    pub(super) fn record_activity(&mut self) -> bool {
        self.has_received = true;
        std::mem::take(&mut self.is_quiet)
    }

    /// Records activity for a caller that cannot ask for a tick, so that the next packet still does.
    pub(super) fn postpone(&mut self) {
        self.has_received = true;
    }

    /// Returns the time until the next call.
    pub(super) fn tick(&mut self, now: Duration) -> Result<Duration, Fault> {
        if self.seconds == 0 {
            return Ok(Duration::MAX);
        }
        self.is_quiet = !std::mem::take(&mut self.has_received);
        if !self.is_quiet {
            self.last_received_us = now.as_micros() as u64;
            return Ok(SAMPLE_INTERVAL);
        }
        let timeout = Duration::from_millis(u64::from(self.seconds) * 1500);
        let deadline = Duration::from_micros(self.last_received_us) + timeout;
        let remaining = deadline.checked_sub(now).filter(|wait| !wait.is_zero());
        remaining.ok_or_else(|| {
            Fault::new(reason::KEEP_ALIVE_TIMEOUT, format_args!("no packet for {} ms", timeout.as_millis()))
        })
    }
}
