//! Integration tests of this crate, in one binary so that it is linked once.

mod conversion;
mod fuzz;
mod session;
