//! Runs the rounds of one poll, until the connection is idle or has used its time.

use std::pin::pin;
use std::task::{Context, Poll};

use framegate_broker::internal::{TIME_SLICE, share_core};
use tokio::time::Instant;

use super::Connection;
use crate::driver::lifecycle::Phase;
use crate::driver::limits::{BULK_BYTES_MIN, POLL_TIME_MAX, ROUNDS_MAX};
use crate::driver::port::Port;
use crate::driver::transport::Transport;

/// The result of one round: it made progress, it must wait for a wakeup, or the connection has closed.
enum Step {
    Busy,
    Idle,
    Done,
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn run_rounds(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.opened {
            self.opened = true;
            self.session.attach(self.uplink.registration.handle());
            self.session.open(&mut self.out);
            self.apply_output(Ok(()), Instant::now());
        }
        self.poll_signals(cx);
        self.poll_stop(cx);
        let started = Instant::now();
        let bytes_before = self.uplink.registration.bytes_total();
        let mut now = started;
        for _ in 0..ROUNDS_MAX {
            match self.run_round(cx, now) {
                Step::Busy => {}
                Step::Idle => {
                    self.out.shrink();
                    return Poll::Pending;
                }
                Step::Done => return Poll::Ready(()),
            }
            now = Instant::now();
            let bytes = self.uplink.registration.bytes_total().saturating_sub(bytes_before);
            let is_bulk = bytes + self.transport.unwritten() as u64 >= BULK_BYTES_MIN;
            let time_max = if is_bulk { TIME_SLICE } else { POLL_TIME_MAX };
            if now >= started + time_max {
                self.write(cx, now);
                if is_bulk {
                    share_core();
                }
                break;
            }
        }
        // Unlike a plain wakeup, this lets the runtime poll the sockets of other connections first.
        let _ = pin!(tokio::task::yield_now()).poll(cx);
        Poll::Pending
    }

    /// Runs one round. Each step returns whether it made progress, in which case another round follows.
    fn run_round(&mut self, cx: &mut Context<'_>, now: Instant) -> Step {
        if self.ending.is_some() {
            return if self.poll_ending(cx, now) { Step::Busy } else { Step::Idle };
        }
        let mut busy = self.write(cx, now);
        let was_live = self.is_live();
        busy |= self.handle_timeouts(now);
        if was_live && !self.is_live() {
            self.on_timed_out(now);
        } else if let Some(ending) = &mut self.ending {
            ending.is_timeout = true;
        }
        match self.phase {
            Phase::Open | Phase::HalfClosed { .. } | Phase::SocketLost { .. } => {
                busy |= self.poll_uplink(cx, now);
                busy |= self.poll_effects(cx, now);
                busy |= self.poll_work(cx, now);
                busy |= self.poll_woken(now);
                busy |= self.poll_feeds(cx, now);
                busy |= self.poll_last_events(cx, now);
                busy |= self.process_buffered(cx, now);
                busy |= self.read(cx, now);
                busy = busy || self.ending.is_some() || self.finish_half_close(now);
            }
            Phase::Closing { .. } => busy |= self.poll_closing(cx, now),
            Phase::AwaitingPeer { .. } => busy |= self.poll_awaiting_peer(cx, now),
            Phase::Sending { .. } => busy |= self.poll_sending(cx, now),
            Phase::Lingering { .. } => self.poll_lingering(cx),
            Phase::Aborting { .. } => {
                if self.flush_requests(cx) {
                    self.phase = Phase::Closed;
                }
            }
            Phase::Ending | Phase::Closed => {}
        }
        if matches!(self.phase, Phase::Closed) {
            return if self.linger_after_abort(now) { Step::Busy } else { Step::Done };
        }
        if !busy && let Some(deadline) = self.deadline() {
            busy = self.timer.poll(cx, deadline);
        }
        if busy { Step::Busy } else { Step::Idle }
    }
}
