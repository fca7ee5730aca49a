//! The rules for conventions.
