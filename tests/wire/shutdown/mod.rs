//! Graceful shutdown.

mod clients;
mod consumers;
