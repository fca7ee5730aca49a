//! Integration tests of this crate, in one binary so that it is linked once.

mod amqp10;
mod conversion;
mod fuzz;
mod session;
