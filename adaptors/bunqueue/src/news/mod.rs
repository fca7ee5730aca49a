//! News for dashboards: what happens to jobs, queues, schedules, workers and clients of one vhost, numbered, each under a name as
//! `job:completed`. Made only while somebody listens, and for a minute longer; the newest news of jobs are kept for those who come again.
//!
//! ```text
//! broker --job events--> engine --+--> hub --> Server-Sent Events, WebSockets
//! sessions, web hooks ------------+
//! ```

mod audience;
mod command;
mod engine;
mod figures;
mod hub;
mod item;
mod job;
mod names;
mod presence;

pub(crate) use audience::Audience;
pub(crate) use command::{Told, begun, done};
pub(crate) use hub::{Hub, Listener};
pub(crate) use item::News;
pub(crate) use names::{is_known, matches};
pub(crate) use presence::Presence;
