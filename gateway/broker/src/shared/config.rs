//! What a broker is started with.

use std::sync::Arc;

use crate::limits::Limits;
use crate::trace::Tracer;
use crate::types::arguments::QueueType;
use crate::types::external::ExternalTopics;
use crate::types::headers::HeaderTable;
use crate::types::job_message::JobResultCodec;
use crate::types::name::Name;
use crate::types::schema::SchemaCompiler;

pub(super) type DefaultQueueType = Arc<dyn Fn(&str) -> Option<QueueType> + Send + Sync>;
pub(super) type AccountTest = Arc<dyn Fn(&str, u64) -> bool + Send + Sync>;

/// The configuration of a broker, which is fixed at its [start](crate::Broker::start).
pub struct Config {
    /// Resource limits.
    pub limits: Limits,
    /// The vhosts to serve. The default is `/`.
    pub vhosts: Vec<Name>,
    /// The topics that [engines](crate::external) store. Their patterns must not overlap.
    pub external_topics: Vec<ExternalTopics>,
    /// What the protocols and the server provide.
    pub hooks: Hooks,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            vhosts: vec![Name::from_static("/")],
            external_topics: Vec::new(),
            hooks: Hooks::default(),
        }
    }
}

/// The functions through which a broker uses the crates above it. They can run on the shard, and must not block.
#[derive(Clone, Default)]
pub struct Hooks {
    /// Reads and edits the headers of each protocol's frames.
    pub headers: HeaderTable,
    /// Converts between job results and replies.
    pub job_results: JobResultCodec,
    /// Compiles the stored schemas. A broker that has some does not start without it.
    pub schema_compiler: Option<SchemaCompiler>,
    /// Records the spans of sampled messages.
    pub tracer: Option<Tracer>,
    /// Returns the type of the queues that the routes of a vhost create, if the vhost has a default.
    pub default_queue_type: Option<DefaultQueueType>,
    /// Returns whether any login may take the session ids of a user name and
    /// [account](crate::Principal::with_account).
    pub is_ownerless: Option<AccountTest>,
}
