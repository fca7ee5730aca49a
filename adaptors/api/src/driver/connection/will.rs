//! Submits a connection's *will*: the requests of [`Session::closed`](crate::Session::closed).
//!
//! The client cannot repeat them, so they may pass an alarm. They stay in the session's output until the earlier
//! requests have been submitted, which must not share that right.

use framegate_broker::Request;
use tokio::time::Instant;

use super::Connection;
use crate::driver::lifecycle::Phase;
use crate::driver::limits::FORCED_FLUSH_TIMEOUT;
use crate::driver::port::Port;
use crate::driver::transport::Transport;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Will {
    None,
    /// It waits for earlier requests.
    Waiting,
    /// It has been passed to the uplink.
    Queued,
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Passes a waiting will to the uplink, which must be idle. Returns whether there was one.
    pub(super) fn queue_will(&mut self) -> bool {
        if self.will != Will::Waiting {
            return false;
        }
        self.will = Will::Queued;
        // Nothing reads the broker's refusal, so it is predicted. The will's other requests may still succeed.
        if let Err(error) = self.out.check_publishes() {
            self.drop_will(&error.to_string());
        }
        self.queue_requests();
        self.uplink.store.cancel_reads();
        self.uplink.admit_will();
        true
    }

    /// Gives a will more time at the deadline for the last requests, if an alarm has blocked the earlier ones. Those
    /// are dropped, so the will may only publish: a commit or an ack might depend on them.
    pub(super) fn let_will_overtake(&mut self, now: Instant) {
        let (Phase::Closing { until: Some(until), .. } | Phase::Aborting { until }) = &mut self.phase else {
            return;
        };
        let publishes =
            self.out.requests.iter().filter(|(_, request)| matches!(request, Request::Publish(_)));
        if self.will == Will::Waiting
            && publishes.count() == self.out.request_count()
            && self.out.blocked().is_some()
        {
            *until = now + FORCED_FLUSH_TIMEOUT;
            self.uplink.drop_requests();
        }
    }
}

impl<P: Port, W> Connection<P, W> {
    /// Logs and counts a will that has not been submitted, if there is one.
    pub(super) fn drop_will(&mut self, reason: &str) {
        if std::mem::replace(&mut self.will, Will::None) != Will::None {
            self.uplink.registration.report_dropped_will(reason);
        }
    }
}
