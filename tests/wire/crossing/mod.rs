//! Messages that are published through one protocol and consumed through another.

mod events;
mod integers;
mod jobs;
mod matrix;
mod payloads;
mod routes;
