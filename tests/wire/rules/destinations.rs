//! The rules for destinations.
