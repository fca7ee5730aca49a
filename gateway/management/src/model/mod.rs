//! The objects that the service lists. Their JSON form is that of the admin API.

mod access;
mod client;
pub(crate) mod explanation;
mod flow;
mod group;
mod history;
mod node;
pub(crate) mod problem;
mod session;
mod topology;
mod traffic;

pub use access::{PermissionEntry, TokenEntry, TopicPermissionEntry, UserEntry, VhostEntry};
pub use client::{Connection, Consumer};
pub use flow::{Flow, FlowEdge, FlowKind, FlowNode, FlowOmissions};
pub use group::{BlockedKey, Group};
pub use history::{History, ProtocolHistory};
pub use node::{Alarm, Listener, Node, Redundancy, UnreachableStandby};
pub use session::{Session, SessionPage, SessionSubscription, SessionTotals};
pub use topology::{Binding, Exchange, PolicyEntry, Queue, Topic, header_json};
pub use traffic::{Counts, Overview, Rates, Totals};
