//! The management service, which is internal to framegate. The admin API and the management APIs of protocols are built on it.
//!
//! [`Management`] is the service on one shard. [`Management::caller`] binds it to a user: the resulting
//! [`Caller`] checks that user's tags and permissions, and logs each change. Its lists gather all shards,
//! through [`Shards`], on whichever nodes they run.
//!
//! A plugin adds its own calls between nodes with [`ShardCall`], and routes of the admin API with
//! [`AdminPlugin`].

// The body of an `async fn` is compiled into every crate that awaits it. Large ones that several crates use
// therefore return a `BoxFuture`.

mod access;
mod caller;
mod connections;
mod error;
mod etag;
mod flow;
mod history;
pub mod identity;
/// Items that only framegate's own crates use. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::etag::etag;
    pub use crate::identity::anchors::anchored;
    pub use crate::identity::revocations::JwtRevocation;
    pub use crate::identity::scopes::account::{
        check_selected_vhost, checked_scopes, principal_with_scopes, vhost_of_scope,
    };
    pub use crate::identity::scopes::{LoginSize, SCOPES_MAX, Scopes, topic_reader};
    pub use crate::identity::tags::{TAGS, check_tag};
    pub use crate::identity::topic_rules::{TopicRule, principal_with_rules};
    pub use crate::model::explanation::{Explanation, ExplanationStep};
    pub use crate::model::problem::RecentProblem;
    pub use crate::schema_compiler::SCHEMA_COMPILER;
    pub use crate::schema_compiler::keywords::schema_warnings;
    pub use crate::vhost::group_dead_letters::DeadLetterPage;
    pub use crate::vhost::search::{Found, MessageSource};
}
mod lists;
mod mirror_problems;
mod model;
mod nodes;
mod owned;
mod plugin;
mod rates;
mod routing;
mod sampler;
mod schema_compiler;
mod service;
mod shards;
mod topic_lists;
mod unserved_vhosts;
mod vhost;

pub use caller::{Caller, Role};
pub use error::Error;
pub use model::*;
pub use plugin::AdminPlugin;
pub use routing::{Counter, Routing};
pub use service::Management;
pub use shards::{ShardCall, ShardService, Shards, Transport};
pub use topic_lists::{TopicCount, TopicList, TopicOrder, TopicQuery};
pub use vhost::{LeasedMessages, VhostAdmin};
