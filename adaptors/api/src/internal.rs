//! Items that only framegate's own crates use. They may change in any release.

pub use crate::driver::last_events::LastEventsDeadline;
pub use crate::plugin::broker_hooks::{BrokerHooks, broker_hooks, route_hooks};
pub use crate::plugin::counters::counter_help;
pub use crate::plugin::import::config_imports;
pub use crate::plugin::mirror_channel::{MirrorChannel, receive_values, send_values};
pub use crate::plugin::reload::{Reload, Reloads, reloadable_keys};
pub use crate::plugin::section::typed::{Bounded, parse_section, read_flag, read_value};
pub use crate::plugin::spelling::spell;
pub use crate::plugin::table::{path_vhost, private_filter, retention_readers, start_task};
pub use crate::remote::{BrokerUrl, RemoteServer};
pub use crate::session::login_client::LoginClient;
pub use crate::text::{BYTE_ORDER_MARK, decode_text, read_text, strip_byte_order_mark};
pub use crate::webhook::client::http_client_with_tls;
