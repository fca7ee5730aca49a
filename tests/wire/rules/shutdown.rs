//! The rules for shutdown.
