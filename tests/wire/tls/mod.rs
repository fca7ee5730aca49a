//! TLS listeners and client certificates.

pub(crate) mod authority;
mod listeners;
