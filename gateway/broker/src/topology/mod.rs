//! Message routing. Publishers read an immutable topology snapshot without locking, and the shard edits the
//! next one.

mod binding_index;
mod direct;
mod editor;
mod entries;
mod external;
mod fanout;
mod footprints;

mod consistent_hash;
#[cfg(test)]
mod consistent_hash_tests;
#[cfg(test)]
mod growth_tests;
mod headers;
mod literal;
#[cfg(feature = "measure")]
pub mod measure;
#[cfg(test)]
mod model_tests;
mod pattern;
mod queries;
mod route;
mod seen;
mod sessions;
mod snapshot;
mod targets;
#[cfg(test)]
mod tests;
mod topic;
mod value;
mod watch_index;
mod watches;

pub(crate) use editor::{Removed, TopologyEditor};
pub use external::patterns_overlap;
pub(crate) use pattern::pattern_matches;
pub(crate) use route::{RoutingInput, Visit};
pub(crate) use sessions::{ORDER_STEP, order_flags, session_matches};
pub(crate) use snapshot::{Topology, is_predeclared};
pub(crate) use targets::Targets;
pub(crate) use watch_index::WatchIndex;
