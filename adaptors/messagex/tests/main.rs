//! Integration tests of this crate, in one binary so that it is linked once.

mod commands;
mod conversion;
mod errors;
mod events;
mod golden;
mod harness;
mod login;
mod split;
