//! Agents with a URL or a web hook: the gateway takes their requests from the queue as any agent would, posts them to the URL, and says to itself what
//! comes back. So a request waits for an agent that is away, and a restart in the middle loses nothing.

mod carry;
mod events;
mod follow;
mod hook;
mod run;

pub(crate) use carry::requested_delay;
pub(crate) use run::{Courier, Couriers};
