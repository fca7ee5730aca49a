//! Errors and warnings that name a mistake in the settings or in a client.

mod clients;
mod settings;
