//! Enforces the architecture and the source conventions of the workspace.

// Links the protocols into the plugin registry.
use harness as _;

mod conventions;
mod crates;
mod generated;
mod layers;
mod links;
mod manual;
mod reference;
mod sources;
mod surface;
mod syntax;
mod workspace;
