//! The admin API.

mod asyncapi;

mod clients;
mod console;
mod dead_letters;
mod identity;
mod inspector;
mod lists;
mod manual;
mod messages;
mod openapi;
mod preconditions;
mod schedules;
mod schemas;
mod sessions;
mod settings;
