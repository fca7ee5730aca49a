//! Integration tests of this crate, in one binary so that it is linked once.

mod allocations;
mod mutations;
mod properties;
mod support;
mod vectors;
