//! Items that only framegate's own crates and this crate's macros use. They may change in any release.

pub use crate::connections::mirror::MirrorHost;
pub use crate::dedup::{DedupTarget, Publisher, content_hash, dedup_key, deduplicate};
pub use crate::driver::handshake::{FailedLogin, Handshake, resume_stream, select_vhost};
pub use crate::driver::last_events::LastEventsDeadline;
pub use crate::driver::linger::{is_last_flush, linger};
pub use crate::driver::peer_close::{detect_peer_close, report_peer_close};
pub use crate::driver::{
    DriverDeps, DriverMetrics, DropReason, LAST_OUTPUT_TIMEOUT, ServerSocket, drive_datagrams, drive_stream,
};
pub use crate::group::{GROUP_LEASE_MS, WantedGroup, parse_distribution};
pub use crate::http::endpoints::{Endpoint, Endpoints};
pub use crate::http::erasure::erase_topics;
pub use crate::http::link_leases::LinkLeases;
pub use crate::http::listener::ListenerInfo;
pub use crate::http::long_poll::EndOfInput;
pub use crate::http::openapi::inputs::{Inputs, unknown_member};
pub use crate::http::problem::broker_problem;
pub use crate::http::sse::event_source::{
    EventSourceRequest, StreamRoute, asks_for_event_stream, is_event_source,
};
pub use crate::http::sse::response::AcksOnWrite;
pub use crate::http::websocket::websocket_router;
pub use crate::jobs::{JOB_STATES, job_frame, state_name};
pub use crate::json::array::read_array;
pub use crate::json::object::read_members;
pub use crate::json::scan::{JsonScanner, JsonText, compact_json};
pub use crate::json::string::{put_decimal, put_json_string};
pub use crate::metadata::reply::{correlation_id, reply_address};
pub use crate::nearest::nearest_name;
pub use crate::payload::structured::is_structured;
pub use crate::plugin::broker_hooks::{BrokerHooks, EventFilter, broker_hooks, route_hooks};
pub use crate::plugin::counters::{counter_help, server_counters};
pub use crate::plugin::import::{ConfigImport, Importer, ReadText, config_imports, imports};
pub use crate::plugin::mirror_channel::{MirrorChannel, receive_values, send_values};
pub use crate::plugin::owned::{Cleanup, OwnedObjects, OwnedServices};
pub use crate::plugin::reload::{Reload, Reloads, reloadable_keys};
pub use crate::plugin::section::typed::{Bounded, parse_section, read_flag, read_value};
pub use crate::plugin::spelling::spell;
pub use crate::plugin::startup::Startup;
pub use crate::plugin::table::{
    is_active, outside_protocols, path_vhost, private_filter, protocols, replaced_protocols,
    retention_readers, start_task,
};
pub use crate::remote::{BrokerUrl, RemoteServer};
pub use crate::session::login_client::LoginClient;
pub use crate::simple::constructors::{open_simple, open_simple_udp, open_simple_websocket, simple_adaptor};
pub use crate::text::{BYTE_ORDER_MARK, decode_text, read_text, strip_byte_order_mark};
pub use crate::webhook::client::http_client_with_tls;
pub use crate::webhook::definitions::{DefinedWebhooks, WebhookDefinitions, WebhookEntry};
pub use crate::webhook::worker::run_until_idle;

/// Spawns tasks off the message path.
pub mod task {
    pub use crate::task::{run, run_blocking, spawn};
}
