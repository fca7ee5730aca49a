//! Operating a running server.

mod admin;
mod backup;
pub(crate) mod cli;
mod connections;
pub(crate) mod identity;
mod load_balancers;
mod lost_shards;
mod monitoring;
mod policies;
mod rabbitmq_api;
mod stalled_log;
mod traces;
