//! What the server requires of plugins and provides to them.

mod compliance;
mod routes;
mod session_store;
mod test_server;
