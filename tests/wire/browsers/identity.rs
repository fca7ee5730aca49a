//! The publisher's identity.
