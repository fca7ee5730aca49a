//! The EventMesh protocols, over TCP and HTTP.

mod exchanges;
mod http;
pub(crate) mod sessions;
mod tcp;
mod webhooks;
