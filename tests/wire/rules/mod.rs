//! The rules for loss, access and memory, where features meet.

mod arguments;
mod conservation;
mod conventions;
mod destinations;
mod growth;
mod logins;
mod memory;
mod routes;
mod schemas;
mod shutdown;
