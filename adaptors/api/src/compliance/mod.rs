//! The test suite that every adaptor and session must pass (feature `compliance`).
//!
//! [`check_adaptors`] and [`check_sessions`] take samples from the caller, and [`run`] works without any. All
//! inputs are deterministic. The suite checks that:
//!
//! - A private attribute preserves every byte value.
//! - `to_frame` never panics, and its frames are valid. They have no reserved attribute except the adaptor's
//!   origin and its private attribute, which comes first.
//! - `to_wire` deterministically returns a message or `Undeliverable` for any frame.
//! - `to_frame`, `to_wire` and `to_frame` again yield the same frame.
//! - Header readers never panic.
//! - A session's output does not depend on how its input is split.
//! - A session never panics, and makes no broker request before login.
//!
//! [`check_scenarios`] runs a session in the real driver against an in-memory broker, with the packets of a
//! [`Scenario`]. It checks that:
//!
//! - A publish is stored and confirmed, and one that the broker refuses is reported and not confirmed.
//! - A message is delivered, stays in the broker until the client acknowledges it, and is then removed as
//!   acknowledged, not as rejected.
//! - A topic event is delivered, and after a loss the session notifies its client or closes.
//! - The session can be listed and closed, and panics in none of these checks.

mod adaptors;
mod frames;
mod mutation;
mod random;
mod report;
mod rig;
mod scenario;
mod scenarios;
mod sessions;

#[cfg(test)]
mod tests;

use crate::plugin::registry::Adaptors;
use crate::plugin::table::protocols;

pub use adaptors::{Samples, check_adaptors};
pub use frames::synthetic_frames;
pub use random::Random;
pub use report::Report;
pub use scenario::Scenario;
pub use scenarios::check_scenarios;
pub use sessions::{Transcripts, check_sessions};

/// Runs the whole suite on all registered plugins, without samples.
///
/// # Panics
/// If a check fails.
#[must_use]
pub fn run() -> Report {
    let adaptors = Adaptors::collect();
    let protocols = protocols();
    let (Ok(adaptors), Ok(protocols)) = (&adaptors, &protocols) else {
        panic!("invalid plugin registry: {:?} {:?}", adaptors.err(), protocols.err());
    };
    let report = check_adaptors(adaptors, &[]).and(check_sessions(protocols, &[]));
    report.assert();
    report
}
