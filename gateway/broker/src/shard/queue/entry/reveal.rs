//! Hides messages from the readers that must not get them, and shows skipped messages to the others.

use super::Queue;
use crate::shard::queue::skipped::Recipient;
use crate::state::QueueState;
use crate::types::ids::Seq;
use crate::types::name::Name;

impl Queue {
    /// Hides the next message in the delivery order from the readers who are barred from `topic`.
    pub(crate) fn skip_reply_copy(&mut self, state: &QueueState, seq: Seq, topic: Name) {
        let (attrs, expires_at_ms) = (state.delivery_attrs(seq), state.times(seq).expires_at_ms);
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
