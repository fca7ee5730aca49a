//! Tests of the admin API. Every response is checked against the OpenAPI document.

mod asyncapi;
mod client;
mod clients;
mod console;
mod identity;
mod inspector;
mod lists;
mod messages;
mod openapi;
mod schemas;
mod sessions;
mod settings;
