//! The tokens of identity providers, and refusals.
