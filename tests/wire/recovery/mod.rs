//! Recovery after the server or a worker is killed.

mod crashes;
mod flow_kills;
mod job_kills;
mod stalled_sync;
