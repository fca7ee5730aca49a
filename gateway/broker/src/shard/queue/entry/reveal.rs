//! Hides messages from the readers that must not get them, and shows skipped messages to the others.

use super::Queue;
use crate::shard::queue::skipped::Recipient;
use crate::state::QueueState;
use crate::types::ids::Seq;
use crate::types::name::Name;

impl Queue {
    /// Returns the first message from `head` onwards that `recipient` has not passed over.
    pub(crate) fn next_for(&mut self, state: &QueueState, recipient: Recipient, head: u64) -> Option<u64> {
        self.ready.next_for(state, self.visible_up_to, recipient, head)
    }

    /// Leaves the next message of `recipient` to other consumers. Returns `false` if the recipient must refuse it
    /// instead, because another one has: only the first of the messages with the same refusals is revealed.
    pub(crate) fn pass_over(&mut self, seq: Seq, recipient: Recipient) -> bool {
        let may_pass = self.skipped.as_ref().is_none_or(|skipped| !skipped.contains(seq.0));
        if may_pass {
            self.ready.pass_over(seq.0, recipient);
        }
        may_pass
    }

    /// Takes the next message of a consumer if it has expired. Returns whether it did.
    pub(crate) fn take_if_expired(&mut self, state: &QueueState, seq: Seq, now_ms: u64) -> bool {
        let has_expired = self.has_expired(state, seq.0, now_ms);
        if has_expired {
            self.ready.take(seq.0, state.delivery_attrs(seq));
        }
        has_expired
    }

    /// Clears the refusals and the cursor of `recipient`. Returns whether messages may have become deliverable.
    pub(in crate::shard::queue) fn forget_recipient(&mut self, recipient: Recipient) -> bool {
        let had_cursor = self.ready.remove_cursor(recipient);
        let Some(skipped) = &mut self.skipped else { return had_cursor };
        skipped.forget_recipient(&mut self.ready, recipient);
        true
    }

    /// Hides the next message in the delivery order from the readers who are barred from `topic`.
    pub(crate) fn skip_reply_copy(&mut self, state: &QueueState, seq: Seq, topic: Name) {
        let attrs = state.delivery_attrs(seq);
        let expires_at_ms = state.times(seq).expires_at_ms;
        self.ready.take(seq.0, attrs);
        let skipped = self.skipped.get_or_insert_default();
        skipped.restrict(seq.0, topic, attrs, expires_at_ms);
        skipped.hide(&mut self.ready, seq.0);
    }

    /// Puts the first `count` skipped messages that `recipient` has not refused, and from whose topic it is not
    /// barred, back into the delivery order until `conceal_skipped` is called.
    pub(crate) fn reveal_skipped(
        &mut self,
        recipient: Option<Recipient>,
        is_barred: &dyn Fn(&Name) -> bool,
        count: usize,
    ) {
        if let Some(skipped) = &mut self.skipped {
            skipped.reveal(&mut self.ready, recipient, is_barred, count);
        }
    }
}
