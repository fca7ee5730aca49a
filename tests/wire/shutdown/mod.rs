//! Graceful shutdown.

mod clients;
mod consumers;
mod subscribers;
