//! The rules for logins.
