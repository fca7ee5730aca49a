//! The rules for memory.
