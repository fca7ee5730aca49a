//! Callers without a connection that do not wait for their answer any more.

use super::{DETACHED, Shard};
use crate::types::ids::Token;
use crate::types::request::Lease;

impl Shard {
    /// A caller does not wait any more. What it was given and has not read is ready again, and was never delivered.
    pub(super) fn caller_left(&mut self, unread: Vec<Token>) {
        self.left = true;
        for token in unread {
            let Ok((id, consumer, seqs)) = self.check_lease(DETACHED, &Lease::Token(token)) else { continue };
            if let Some((queue, seqs)) = self.release(id, consumer, seqs) {
                self.return_to_queue(queue, &seqs, false);
                self.forget_empty_holder(id, consumer);
            }
        }
    }

    /// Ends the pulls of callers that have left, of all of one pass with one look.
    pub(super) fn end_unheard_waits(&mut self) {
        if !std::mem::take(&mut self.left) {
            return;
        }
        let unheard: Vec<u64> =
            self.waiters.iter().filter(|(_, w)| !self.is_heard(w.to)).map(|(waiter, _)| *waiter).collect();
        for waiter in unheard {
            self.end_wait(waiter);
        }
    }
}
