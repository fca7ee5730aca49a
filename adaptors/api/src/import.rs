//! The types with which [`Protocol::import`](crate::Protocol::import) restores the data file of another server.

pub use crate::plugin::import::{AskBroker, Import, OpenImport};
