//! The reads and claims of sessions, and the budget of their keys.

use super::{Shard, kv, reply, session};
use crate::shard::command::{StoreCommand, StoreStep};
use crate::shard::ids::AnswerTo;
use crate::shard::log::frame_len;
use crate::types::error::BrokerError;
use crate::types::kv::KvWrite;

pub(super) fn handle(shard: &mut Shard, StoreCommand { connection, step }: StoreCommand) {
    // The vhost was deleted, and the connection is closing.
    let Some(peer) = shard.outboxes.peer(connection) else { return };
    match step {
        StoreStep::Read(request) => kv::read(shard, request),
        StoreStep::Claim(request) => shard.claims.add(connection, peer, request),
        StoreStep::RequireTakeover(error) => shard.claims.require_takeover(connection, error),
        // After a storage failure, sessions end because their outboxes are closed.
        StoreStep::Session(..) if !shard.log.is_writable() => {}
        StoreStep::Session(id, namespace, principal, request) => {
            let vhost = peer.vhost.clone();
            session::handle(shard, (connection, id), (vhost, namespace), &principal, request.into_inner());
        }
        StoreStep::Answer(id, result) => {
            // A session must not act on a value that a crash could still undo.
            let gate = shard.claims.gate();
            reply::send(shard, AnswerTo::Request(connection, id), gate, result);
        }
    }
}

/// Grants the claims that are due, unless a closed connection's leases are still returning.
pub(super) fn grant_claims(shard: &mut Shard) {
    if shard.claims.has_due() && !shard.work.has_requeues() {
        shard.claims.grant_due();
    }
}

/// Checks that a write fits into the budget of sessions. `growth` sums the earlier writes of its batch.
///
/// A write that adds nothing is always admitted, so that sessions can free space.
pub(super) fn admit_write(shard: &Shard, write: &KvWrite, growth: &mut u64) -> Result<(), BrokerError> {
    let Some(value) = write.value.as_ref().filter(|_| write.key.is_of_session()) else { return Ok(()) };
    let (index, max) = (&shard.log.logged().kv, shard.ctx.shared.limits.session_store_bytes_max());
    *growth += index.growth(&write.key, frame_len(value));
    if *growth > 0 && index.session_bytes() + *growth > max {
        return Err(BrokerError::Limit { what: "bytes of session keys and values", max });
    }
    Ok(())
}
