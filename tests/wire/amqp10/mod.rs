//! AMQP 1.0.

mod bad_input;
mod deliveries;
mod logins;
mod management;
mod outcomes;
