//! State that a plugin keeps in memory, and what it shows to operators.

pub use crate::counter::Counter;
pub use crate::owner::Owner;
pub use crate::plugin::lists::StatusLists;
pub use crate::plugin::per_vhost::PerVhost;
pub use crate::plugin::state::ServerState;
pub use crate::plugin::views::Views;
