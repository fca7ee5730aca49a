//! Limits and isolation of job commands.
