//! What the server requires of plugins and provides to them.

mod compliance;
mod session_store;
