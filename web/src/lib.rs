//! The web console at `/`, the admin API under `/admin/v1` and the JavaScript client at `/v1/client.js`.
//!
//! The admin API is a thin layer over `framegate_management`. The console and the client are a few static
//! files embedded in the binary, with no build step or external resources.

mod access;
mod api;
mod assets;

#[cfg(feature = "schema")]
#[doc(hidden)]
pub use api::openapi::schemas::schemas;
pub use api::router;
