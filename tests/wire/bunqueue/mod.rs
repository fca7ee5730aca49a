//! The bunqueue protocol for jobs, over TCP and HTTP.

mod clients;
mod coercions;
mod compare;
mod cross_protocol;
mod edge_cases;
mod events;
mod http;
pub(crate) mod limits;
mod lost_workers;
mod releases;
mod replay;
mod stats;
mod vectors;
mod vhosts;
mod webhooks;
