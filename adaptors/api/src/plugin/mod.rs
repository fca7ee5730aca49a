//! What a plugin registers with the server, and the state that it keeps there.

pub(crate) mod adaptor;
pub(crate) mod broker_hooks;
mod contained;
pub(crate) mod counters;
mod descriptors;
pub(crate) mod import;
pub(crate) mod lists;
pub(crate) mod mirror_channel;
pub(crate) mod owned;
pub(crate) mod partial;
pub(crate) mod per_vhost;
mod permission_warnings;
pub(crate) mod preview;
pub(crate) mod protocol;
pub(crate) mod readable;
pub(crate) mod registry;
pub(crate) mod reload;
pub(crate) mod section;
pub(crate) mod spelling;
pub(crate) mod startup;
pub(crate) mod state;
pub(crate) mod table;
mod vhost_queues;
pub(crate) mod views;
pub(crate) mod warnings;
pub(crate) mod wire_ref;
