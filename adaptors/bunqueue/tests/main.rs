//! Integration tests of this crate, in one binary so that it is linked once.

mod crossing;
mod fuzz;
mod handshake;
