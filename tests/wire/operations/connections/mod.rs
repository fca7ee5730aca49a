//! The registry of client connections, and the parts of the plugin API that build on it.

mod access;
mod clients;
mod closing;
mod driver;
mod lines;
mod logging;
mod plugin;
mod session_defaults;
mod websocket;
