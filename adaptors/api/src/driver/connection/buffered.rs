//! Accounting for input that is buffered until its message is complete.

use std::task::Context;

use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::Connection;
use crate::driver::end::End;
use crate::driver::limits::{UNAUTHENTICATED_BYTES_MAX, UNCHARGED_BYTES};
use crate::driver::port::Port;
use crate::driver::wire::Wire;
use crate::outbound::Close;

impl<P: Port, W: Wire> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn unfinished(&self) -> usize {
        self.wire.unfinished() + self.session.unfinished_bytes()
    }

    pub(super) fn note_unfinished(&mut self, now: Instant) {
        if !self.is_live() {
            return;
        }
        let bytes = self.unfinished();
        self.unfinished_since = (bytes > 0).then_some(now);
        // Unauthenticated peers are not charged, or enough of them could exhaust the shared budget.
        if !self.awaits_login() {
            return self.reservation.set(bytes.saturating_sub(UNCHARGED_BYTES));
        }
        // Input that is pipelined behind a login is judged once that login has been decided.
        let size = bytes.max(self.wire.announced());
        if size > UNAUTHENTICATED_BYTES_MAX && self.uplink.idle() {
            let reason =
                format!("packet of {size} bytes before login: the limit is {UNAUTHENTICATED_BYTES_MAX}");
            self.close(End::Misbehaved(reason.clone()), Close { code: 1009, reason }, now);
        }
    }

    /// Whether the budget lets a message that has begun go on.
    pub(super) fn has_room(&mut self, cx: &mut Context<'_>) -> bool {
        if self.budget.has_room() || self.unfinished() == 0 || self.awaits_login() {
            self.room = None;
            return true;
        }
        let budget = &self.budget;
        let room = self.room.get_or_insert_with(|| {
            let budget = budget.clone();
            async move { budget.room().await }.boxed()
        });
        let ready = room.poll_unpin(cx).is_ready();
        if ready {
            self.room = None;
        }
        ready
    }

    fn awaits_login(&self) -> bool {
        self.login_required && self.uplink.principal().is_none()
    }
}
