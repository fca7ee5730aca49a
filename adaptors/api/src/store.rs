//! Durable plugin state.
