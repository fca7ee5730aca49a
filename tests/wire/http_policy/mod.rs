//! The policy that all HTTP listeners share.
