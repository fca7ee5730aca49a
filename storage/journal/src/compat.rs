//! Former names of public items.

/// The former name of [`BlockLocation`](crate::damage::BlockLocation).
#[deprecated(note = "renamed to `BlockLocation`")]
pub type Place = crate::damage::BlockLocation;
