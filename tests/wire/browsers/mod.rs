//! What web pages need to receive events.

mod anonymous;
mod capacity;
mod compression;
mod cookies;
mod endings;
mod ephemeral;
mod fan_out;
mod feeds;
mod filtered_start;
mod history;
mod identity;
mod large_vhosts;
mod last_events;
mod loss_notices;
mod origins;
mod passwords;
mod polls;
mod presence;
mod presence_events;
mod removals;
mod renewal;
mod slow_links;
mod streams;
mod tokens;
mod topics;
mod trace_details;
