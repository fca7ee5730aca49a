//! Plugins for `framegate import`, which restore another server's data file through broker requests, or convert
//! its configuration.

use std::path::Path;

use framegate_broker::{BrokerError, Reply, Request};

use super::table;

/// Sends a request to the broker and blocks until it replies.
pub type AskBroker<'a> = dyn FnMut(Request) -> Result<Reply, BrokerError> + 'a;

/// Imports a validated file, and returns summary lines of what was imported and skipped.
///
/// After a failure, the imported data stays and the next run recognizes it.
pub type Import = Box<dyn FnOnce(&mut AskBroker<'_>) -> Result<Vec<String>, String>>;

/// Opens a file read-only. Fails if it is corrupt or has an unknown format or version.
pub type OpenImport = fn(&Path) -> Result<Import, String>;

/// What a protocol has passed to [`Protocol::import`](crate::Protocol::import).
#[derive(Clone, Copy)]
pub struct Importer {
    /// Registry name of the protocol.
    pub protocol: &'static str,
    /// `None` if the `import` feature is disabled.
    pub open: Option<OpenImport>,
}

/// Reads a text file in any encoding that the server accepts.
pub type ReadText = fn(&Path) -> std::io::Result<String>;

type Convert = fn(&Path, ReadText, &mut Vec<String>) -> Result<serde_json::Value, String>;

/// A converter for another server's configuration file.
pub struct ConfigImport {
    /// The other server's name on the command line.
    pub server: &'static str,
    /// Returns the equivalent configuration, and adds a warning for each thing that it leaves out.
    pub convert: Convert,
}

/// Returns the registered importers, sorted by protocol.
#[must_use]
pub fn imports() -> Vec<Importer> {
    table::active().filter_map(|protocol| protocol.import).collect()
}

/// Returns the registered converters of configuration files.
#[must_use]
pub fn config_imports() -> Vec<&'static ConfigImport> {
    table::active().filter_map(|protocol| protocol.config_import.as_ref()).collect()
}
