//! Integration tests of this crate, in one binary so that it is linked once.

mod cross_protocol;
mod fuzz;
mod handshake;
