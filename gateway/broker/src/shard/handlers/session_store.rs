//! The reads and claims of sessions, and the budget of their keys.

use super::{Shard, failure, kv, memory, reply, session};
use crate::shard::command::{StoreCommand, StoreStep};
use crate::shard::ids::AnswerTo;
use crate::shard::log::frame_len;
use crate::types::error::BrokerError;
use crate::types::kv::KvWrite;
use crate::types::name::Name;
use crate::types::session::SessionRequest;

pub(super) fn handle(shard: &mut Shard, StoreCommand { connection, step }: StoreCommand) {
    // The vhost was deleted, and the connection is closing.
    let Some(peer) = shard.outboxes.peer(connection) else { return };
    match step {
        StoreStep::Read(request) => kv::read(shard, request),
        StoreStep::Claim(mut request, opening) => {
            if let Some((principal, spec)) = opening
                && let Err(error) =
                    session::admission::check_takeover(shard, &mut request.name, &principal, *spec)
            {
                let _ = request.reply.send(Err(error));
            } else if let Some(peer) = shard.outboxes.peer(connection) {
                shard.claims.add(connection, peer, request);
            }
        }
        StoreStep::RequireTakeover(error) => shard.claims.require_takeover(connection, error),
        // After a storage failure, sessions end because their outboxes are closed.
        StoreStep::Session(..) | StoreStep::Renew(_) if !shard.log.is_writable() => {}
        StoreStep::Session(id, _, _, request)
            if shard.failed_channels.contains(connection, id)
                && !matches!(*request, SessionRequest::Open(_) | SessionRequest::Consume(..)) =>
        {
            reply::gated(shard, AnswerTo::Request(connection, id), Err(failure::skipped_error(id)));
        }
        StoreStep::Session(id, namespace, principal, request) => {
            let vhost = peer.vhost.clone();
            session::handle(shard, (connection, id), (vhost, namespace), &principal, request.into_inner());
        }
        StoreStep::Renew(principal) => session::renew(shard, connection, &principal),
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

/// Returns the bytes that a write adds to the budget of sessions.
pub(super) fn growth_of(shard: &Shard, write: &KvWrite) -> u64 {
    write.value.as_ref().map_or(0, |value| shard.log.logged().kv.growth(&write.key, frame_len(value)))
}

/// Checks that a write fits into the budget of sessions. `growth` sums the earlier writes of its batch.
///
/// A write that adds nothing is always admitted, so that sessions can free space.
pub(super) fn admit_write(shard: &Shard, write: &KvWrite, growth: &mut u64) -> Result<(), BrokerError> {
    if write.value.is_none() || !write.key.is_of_session() {
        return Ok(());
    }
    *growth += growth_of(shard, write);
    if *growth == 0 {
        return Ok(());
    }
    check_budget(shard, &write.key.vhost, *growth, 0, shard.ctx.shared.limits.session_store_bytes_max())
}

/// Checks that subscriptions or a will of `added` bytes fit in place of `freed` bytes. They leave a quarter of
/// the budget for the state of deliveries.
pub(super) fn admit_lasting(shard: &Shard, vhost: &Name, added: u64, freed: u64) -> Result<(), BrokerError> {
    check_budget(shard, vhost, added, freed, shard.ctx.shared.limits.session_store_bytes_max() / 4 * 3)
}

fn check_budget(shard: &Shard, vhost: &Name, added: u64, freed: u64, max: u64) -> Result<(), BrokerError> {
    let used = shard.log.logged().kv.session_bytes();
    let [total, own] = [used.total(), used.of(vhost)].map(|bytes| bytes.saturating_sub(freed) + added);
    if !memory::fits_shared_budget(shard, total, own, max) {
        return Err(BrokerError::Limit { what: "bytes of session keys and values", max });
    }
    Ok(())
}
