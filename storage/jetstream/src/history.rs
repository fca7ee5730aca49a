//! Notices that the stream was replaced by an older copy of itself, which another owner has continued.
//!
//! Such a copy has the same generation, and soon the same length. However, an epoch is the sequence of its claim,
//! so one message determines the epoch of all messages back to that claim.

use bytes::Bytes;
use framegate_storage::Epoch;

use crate::format::{Header, Message};

/// The newest message and claim that a store has read or written.
#[derive(Default)]
pub(crate) struct History {
    sequence: u64,
    epoch: Epoch,
    claim_sequence: u64,
    /// Contains a nonce.
    claim_body: Bytes,
}

impl History {
    pub(crate) fn record(&mut self, header: &Header) {
        if header.sequence > self.sequence {
            self.sequence = header.sequence;
            self.epoch = header.epoch;
        }
    }

    /// Records a stored message. Returns `false` if it contradicts an earlier one.
    pub(crate) fn accept(&mut self, Message { header, body }: &Message) -> bool {
        let has_other_epoch =
            header.sequence >= self.epoch.0 && header.epoch != self.epoch && header.epoch.0 <= self.sequence;
        if has_other_epoch || (header.sequence == self.claim_sequence && *body != self.claim_body) {
            return false;
        }
        if header.sequence == header.epoch.0 && header.sequence > self.claim_sequence {
            self.claim_sequence = header.sequence;
            self.claim_body = body.clone();
        }
        self.record(header);
        true
    }
}
