//! A2A: an agent gateway. Clients speak the public protocol, 1.0 or 0.3, to many agents behind one host; requests wait in a durable
//! queue per agent, tasks survive a restart, and an agent needs no open port.
//!
//! - `serve` has the operations, `http` the two bindings (JSON-RPC, HTTP+JSON), the registry and topics as agents.
//! - `desk` is what the gateway knows, `keeper` what of it survives, `courier` takes requests to agents with a URL, `shape` the objects of both generations.
//!
//! What does not survive a crossing between generations: data that is no object is wrapped as `{"value": ..}` on the way to 0.3; names and
//! media types of parts that are no files are dropped there. Numbers beyond 64 bits are rounded when an object is rewritten: between
//! generations, and in tasks that are read again. Between equals the agent's bytes are not touched.

mod card;
mod clock;
mod courier;
mod desk;
mod document;
mod http;
mod keeper;
mod limits;
mod metrics;
mod plugin;
mod rpc;
mod serve;
mod settings;
mod shape;
