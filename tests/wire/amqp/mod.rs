//! AMQP 0-9-1.

mod applications;
mod captures;
mod cross_protocol;
mod errors;
mod limits;
mod streams;
