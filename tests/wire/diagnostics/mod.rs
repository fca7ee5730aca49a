//! What the server says about mistakes in the settings or in a client, and about messages that do not arrive.

mod clients;
mod explain;
mod problems;
mod refused_copies;
mod search;
mod settings;
mod totals;
