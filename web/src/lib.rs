//! The web console at `/` and the admin API under `/admin/v1`.
//!
//! Both use the same broker client as any HTTP route. The console is a few static files embedded in the
//! binary, with no build step or external resources.

mod access;
mod api;
mod assets;
mod problem;

pub use api::router;
