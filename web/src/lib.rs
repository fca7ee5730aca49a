//! The web console at `/`, the manual at `/console/manual/`, the admin API under `/admin/v1` and the JavaScript
//! client at `/v1/client.js`.
//!
//! The admin API is a thin layer over `framegate_management`. The console, the manual and the client
//! are static files embedded in the binary, and use no external resources.

mod access;
mod api;
mod assets;
mod manual;

pub use api::check_input;
#[cfg(feature = "schema")]
pub use api::openapi::schemas::schemas;
pub use api::router;
