//! The A2A protocol for agents.

mod agents;
mod bytes;
mod cross_protocol;
mod delivery;
mod kills;
mod mesh;
mod tasks;
