//! The framegate server: configuration, listeners, HTTP, authentication, telemetry and the command line.
//!
//! [`Gateway::builder`] runs the server inside another program, and [`testing::TestServer`] runs it in a plugin's test.
//!
//! The server serves every protocol that is linked in. To add one, link its crate with `use my_protocol as
//! _;` and call [`main`]:
//!
//! ```no_run
//! fn main() -> std::process::ExitCode {
//!     framegate::main()
//! }
//! ```

mod allocator;
mod auth;
mod backup;
mod cli;
mod client;
mod cluster;
mod config;
mod definitions;
mod engines;
mod entry;
mod exit;
mod files;
mod gateway;
mod help;
mod http;
mod import;
mod link;
mod listeners;
mod log;
mod management;
mod metrics;
mod migrate;
mod mirror;
mod node;
mod offline;
mod otlp;
mod reload;
mod rolling;
mod serve;
mod shutdown;
mod startup;
mod stderr;
mod storage;
mod terminal;
pub mod testing;

use framegate_adaptors as _;
#[cfg(feature = "kafka")]
use framegate_storage_kafka as _;
#[cfg(feature = "rocketmq")]
use framegate_storage_rocketmq as _;

pub use entry::main;
pub use framegate_adaptor_api as api;
pub use framegate_storage as store;
pub use gateway::{Builder, Error, ErrorKind, Gateway};
