//! The rules for conservation.
