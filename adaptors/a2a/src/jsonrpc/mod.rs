//! JSON-RPC envelopes, method names and errors.

mod envelope;
mod fault;
mod method;

pub(crate) use envelope::{Call, NO_ID, RpcResponse, respond, response_parts};
pub(crate) use fault::{Fault, FaultKind, kind_of};
pub(crate) use method::Method;
