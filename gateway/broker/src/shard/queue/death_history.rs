//! The dead-letter history of a message (AMQP's `x-death`): recording it, detecting cycles, and exposing it
//! to routing.
//!
//! A *death* is one entry of that history: the queue that dead-lettered the message, and the reason. An
//! operator's move adds a *move marker*: a rejection by a queue without a name. It ends a cycle as any
//! rejection does, needs no stored format of its own, and is hidden from clients. A *reply marker* is another
//! entry without a queue name, which names the topic of a reply copy.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use crate::limits::DEATHS_MAX;
use crate::types::definition::HeaderValue;
use crate::types::message::{Death, DeathReason, Envelope};
use crate::types::name::Name;

/// Whether `queue` has dead-lettered the message before, and no consumer has rejected it since. `deaths` are
/// newest first.
///
/// An undeliverable message may return from a retry queue, which would otherwise discard it. When it is undeliverable
/// again, the next lap is the cycle, and the message stays where it is.
pub(crate) fn is_cycle(queue: &Name, deaths: &[Death]) -> bool {
    let Some((last, earlier)) = deaths.split_first() else { return false };
    if last.reason == DeathReason::Undeliverable && last.count > 1 {
        // A full history may have forgotten the queue.
        return deaths.len() >= DEATHS_MAX || deaths.iter().any(|death| death.queue == *queue);
    }
    let ends_cycle =
        |death: &Death| matches!(death.reason, DeathReason::Rejected | DeathReason::Undeliverable);
    last.reason != DeathReason::Rejected
        && (last.queue == *queue
            || earlier.iter().take_while(|death| !ends_cycle(death)).any(|death| death.queue == *queue))
}

/// Whether the broker sets this header on dead letters, replacing the publisher's value.
pub(crate) fn is_death_header(name: &str) -> bool {
    name.starts_with("x-first-death-") || name.starts_with("x-last-death-")
}

/// Visits the death headers that a binding can match.
pub(crate) fn visit_death_headers(deaths: &[Death], visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let (Some(first), Some(last)) = (Death::first(deaths), deaths.first()) else { return };
    for (name, value) in [
        ("x-first-death-reason", first.reason.as_str()),
        ("x-first-death-queue", first.queue.as_str()),
        ("x-first-death-exchange", first.exchange.as_str()),
        ("x-last-death-reason", last.reason.as_str()),
        ("x-last-death-queue", last.queue.as_str()),
        ("x-last-death-exchange", last.exchange.as_str()),
    ] {
        visit(name, HeaderValue::Text(value.into()));
    }
}

/// Chooses the entry to drop from an overfull history: the oldest one that is not needed.
///
/// The first death, the latest rejection and a reply marker are needed. So is each queue whose name hashes
/// lower than those of all newer entries: the lowest queue of a cycle then stays until the message returns to
/// it, however long the cycle is (Nivasch's stack algorithm).
fn entry_to_evict(deaths: &[Death]) -> usize {
    let first = Death::first(deaths);
    let rejection = deaths.iter().position(|death| death.reason == DeathReason::Rejected);
    let mut lowest = u64::MAX;
    let candidates = deaths.iter().enumerate().filter_map(|(index, death)| {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&death.queue);
        let is_redundant = hash >= lowest;
        lowest = lowest.min(hash);
        (Some(death) != first && Some(index) != rejection && death.reply_topic().is_none())
            .then_some((is_redundant, index))
    });
    candidates.max().map_or(DEATHS_MAX, |(_, index)| index)
}

/// Restores the exchange and keys of a dead letter that returns to its queue, whose consumers may depend on them.
pub(crate) fn restore_address(envelope: &mut Envelope, target: &Name) {
    let death = envelope.deaths.iter().find(|death| !death.is_move_marker());
    if let Some(death) = death.filter(|death| death.queue == *target) {
        envelope.exchange = death.exchange.clone();
        envelope.keys = death.keys.clone();
    }
}

/// Records an operator's move, after which the message may return to the queues that dead-lettered it.
pub(crate) fn record_move(envelope: &mut Envelope, now_ms: u64) {
    let last = envelope.deaths.first().filter(|death| death.reply_topic().is_none());
    if last.is_some_and(|death| death.reason != DeathReason::Rejected) {
        add_entry(envelope, &Name::default(), DeathReason::Rejected, now_ms);
    }
}

/// Marks a topic event that enters the queue of its topic's name as a possible reply.
pub(crate) fn mark_reply_copy(mut envelope: Envelope) -> Envelope {
    envelope.deaths.truncate(DEATHS_MAX - 1);
    envelope.deaths.extend(envelope.keys.first().cloned().map(Death::reply_marker));
    envelope
}

/// Removes the reply marker from a message that leaves the queues of its vhost.
pub(crate) fn unmark_reply_copy(envelope: &mut Envelope) {
    envelope.deaths.retain(|death| death.reply_topic().is_none());
}

/// Removes the markers from an envelope that a client will see.
pub(crate) fn hide_moves(envelope: &mut Envelope) {
    envelope.deaths.retain(|death| !death.is_move_marker());
}

/// Adds an entry to the history, which has one entry per queue and reason, newest first.
fn add_entry(envelope: &mut Envelope, queue: &Name, reason: DeathReason, now_ms: u64) {
    let existing = envelope.deaths.iter().position(|d| d.queue == *queue && d.reason == reason);
    let mut death = match existing {
        Some(index) => envelope.deaths.remove(index),
        None => Death {
            queue: queue.clone(),
            reason,
            exchange: envelope.exchange.clone(),
            keys: envelope.keys.clone(),
            count: 0,
            time_ms: now_ms,
            ttl_ms: envelope.ttl_ms,
        },
    };
    death.count += 1;
    envelope.deaths.insert(0, death);
    if envelope.deaths.len() > DEATHS_MAX {
        envelope.deaths.remove(entry_to_evict(&envelope.deaths));
    }
}

/// Adds an entry to the history and resets the delivery state.
pub(crate) fn record_death(envelope: &mut Envelope, queue: &Name, reason: DeathReason, now_ms: u64) {
    add_entry(envelope, queue, reason, now_ms);
    envelope.expires_at_ms = 0;
    envelope.ttl_ms = None;
    envelope.deliver_at_ms = 0;
    envelope.attempts = 0;
    envelope.data_bytes = 0;
    // A dead letter is not a new publish, so it must not be deduplicated.
    envelope.dedup = None;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deaths(entries: &[(&'static str, DeathReason)]) -> Vec<Death> {
        let mut envelope = Envelope::default();
        for (queue, reason) in entries {
            record_death(&mut envelope, &Name::from_static(queue), *reason, 1);
        }
        envelope.deaths
    }

    #[test]
    fn returning_to_a_queue_is_a_cycle_unless_rejected_since() {
        use DeathReason::{DeliveryLimit, Expired, MaxLen, Rejected, Undeliverable};
        let a = Name::from_static("a");
        for reason in [Expired, MaxLen, DeliveryLimit, Undeliverable] {
            assert!(is_cycle(&a, &deaths(&[("a", reason)])), "{reason:?}");
            assert!(is_cycle(&a, &deaths(&[("a", Expired), ("b", reason)])));
            assert!(
                is_cycle(&a, &deaths(&[("b", Rejected), ("a", reason)])),
                "an earlier rejection does not break the cycle"
            );
            assert!(!is_cycle(&a, &deaths(&[("a", reason), ("b", Rejected)])));
            assert!(!is_cycle(&a, &deaths(&[("b", reason)])), "the queue is not in the death history");
        }
        assert!(!is_cycle(&a, &deaths(&[("a", Rejected)])));
    }

    #[test]
    fn long_chain_is_not_a_cycle_and_keeps_its_first_death() {
        let mut envelope = Envelope::default();
        for hop in 0..100 {
            let queue = Name::new(&format!("q{hop}")).unwrap();
            assert!(!is_cycle(&queue, &envelope.deaths));
            record_death(&mut envelope, &queue, DeathReason::Expired, hop);
        }
        assert_eq!(envelope.deaths.len(), DEATHS_MAX);
        assert_eq!(envelope.deaths[0].queue, "q99");
        assert_eq!(Death::first(&envelope.deaths).unwrap().queue, "q0");
    }

    #[test]
    fn cycle_longer_than_the_history_ends_within_two_laps_unless_a_consumer_rejects() {
        for (length, rejects) in [(17, false), (200, false), (17, true), (200, true)] {
            let mut envelope =
                Envelope { deaths: deaths(&[("entry", DeathReason::Expired)]), ..Envelope::default() };
            let detected = (0..2 * length).any(|hop| {
                let queue = Name::new(&format!("q{}", hop % length)).unwrap();
                let detected = is_cycle(&queue, &envelope.deaths);
                let reason =
                    if rejects && hop % length == 3 { DeathReason::Rejected } else { DeathReason::Expired };
                record_death(&mut envelope, &queue, reason, 2 + hop);
                detected
            });
            assert_eq!(detected, !rejects, "{length} queues");
        }
    }

    #[test]
    fn dead_letter_does_not_keep_the_payload_size_of_its_source() {
        let mut envelope = Envelope { data_bytes: 5, ..Envelope::default() };
        record_death(&mut envelope, &Name::from_static("a"), DeathReason::MaxLen, 1);
        assert_eq!(envelope.data_bytes, 0);
    }

    #[test]
    fn repeated_death_increments_the_count_and_moves_to_the_front() {
        use DeathReason::{Expired, Rejected};
        let history = deaths(&[("a", Expired), ("b", Rejected), ("a", Expired)]);
        let summary: Vec<_> = history.iter().map(|d| (d.queue.to_string(), d.reason, d.count)).collect();
        assert_eq!(summary, [("a".to_owned(), Expired, 2), ("b".to_owned(), Rejected, 1)]);
    }
}
