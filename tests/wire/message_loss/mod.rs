//! Confirmed messages are never discarded silently.
