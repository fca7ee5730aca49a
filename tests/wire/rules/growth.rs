//! The rules for growth.
