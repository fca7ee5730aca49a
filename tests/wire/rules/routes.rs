//! The rules for routes.
