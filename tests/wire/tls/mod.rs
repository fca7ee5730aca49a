//! TLS listeners and client certificates.

mod listeners;
