//! Token expiry and renewal on open streams.
