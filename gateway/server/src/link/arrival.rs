//! Encodes a client's arrival with its age in microseconds, because nodes share no clock.
//!
//! A preamble is encoded after the owner's greeting, so the age includes the wait for a stalled owner.

use std::time::{Duration, Instant};

use framegate_broker::Arrival;
use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

type Encoded = Option<(u64, Option<(u64, u64)>)>;

pub(super) fn serialize<S: Serializer>(arrival: &Option<Arrival>, serializer: S) -> Result<S::Ok, S::Error> {
    let encoded: Encoded = arrival.map(|at| (at.time.elapsed().as_micros() as u64, at.position));
    encoded.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Arrival>, D::Error> {
    Ok(Encoded::deserialize(deserializer)?.and_then(|(age, position)| {
        Some(Arrival::new(Instant::now().checked_sub(Duration::from_micros(age))?, position))
    }))
}
