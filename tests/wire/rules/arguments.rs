//! The rules for arguments.
