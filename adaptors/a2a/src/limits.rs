//! Bounds of this protocol, with units. What can be configured is in `settings`.

use std::time::Duration;

/// Largest body of a request, in bytes.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Largest agent card, in bytes.
pub(crate) const CARD_BYTES_MAX: usize = 256 * 1024;
/// Agents of a gateway.
pub(crate) const AGENTS_MAX: usize = 1000;
/// Longest name of an agent, in bytes.
pub(crate) const AGENT_NAME_BYTES_MAX: usize = 128;
/// Longest task id, context id and message id, in bytes.
pub(crate) const ID_BYTES_MAX: usize = 256;
/// Events of a task that are kept for clients that come back or fall behind.
pub(crate) const EVENTS_MAX: usize = 4096;
/// The same in bytes.
pub(crate) const EVENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// What a task's artifacts and history may grow to, in bytes. What comes beyond is streamed and not kept.
pub(crate) const TASK_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Requests of one task on which its agent may speak; older ones are closed.
pub(crate) const CALLS_MAX: usize = 32;
/// Changes that wait for the keeper.
pub(crate) const ORDERS_MAX: usize = 1024;
/// Replies of agents behind which a task is written again, so that a restart reads no more of them.
pub(crate) const REPLIES_MAX: usize = 2048;
/// An answer without a task is kept at least so long, for those who still wait for it.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(60);
/// Time that a direct answer to a call about a task may take: cancelling, reading.
pub(crate) const ASK_TIME: Duration = Duration::from_secs(5);
/// Time for an agent's first word when the client wants no more than that.
pub(crate) const FIRST_WORD_TIME: Duration = Duration::from_secs(2);
/// Longest time that a client can wait for an answer.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(600);
/// Time after which a push configuration is looked at again though nothing has happened.
pub(crate) const PUSH_LOOK: Duration = Duration::from_secs(15);
/// Users and agents whose rate is remembered; beyond that, those who were quiet for a second are forgotten first.
pub(crate) const RATES_MAX: usize = 10_000;
/// An agent that has said so is alive for that long.
pub(crate) const LEASE: Duration = Duration::from_secs(60);
/// Tasks of a page, unless the client says how many, and at most.
pub(crate) const PAGE_DEFAULT: usize = 50;
/// See `PAGE_DEFAULT`.
pub(crate) const PAGE_MAX: usize = 100;
/// Longest wait for what the broker keeps, after a start and for a change.
pub(crate) const KEEP_TIME: Duration = Duration::from_secs(15);
/// After a start: time between two looks whether everything was read.
pub(crate) const LOOK: Duration = Duration::from_millis(5);
/// Time between two attempts to reach the broker, and between two looks at the clock.
pub(crate) const AGAIN: Duration = Duration::from_secs(1);
/// Tasks that a status page shows.
pub(crate) const VIEW_TASKS_MAX: usize = 100;
/// Push configurations of a task.
pub(crate) const PUSHES_MAX: usize = 16;
/// Attempts to post one event to a receiver; the time between them doubles.
pub(crate) const POSTS_MAX: u32 = 8;
/// Time for a receiver to answer.
pub(crate) const POST_TIME: Duration = Duration::from_secs(15);
/// Requests of an agent with a URL that are under way at once.
pub(crate) const ERRANDS_MAX: u32 = 1024;
/// Words of such an agent that wait for the broker.
pub(crate) const WORDS_MAX: usize = 256;
/// Longest time until a request is posted again to an agent that is away.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(60);
/// Longest delay that a `Retry-After` header can ask for.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// JSON values in a client's request. Each `data` member and each metadata value counts as one.
pub(crate) const REQUEST_VALUES_MAX: usize = 10_000;
/// JSON values in an agent's reply, which can contain a whole conversation.
pub(crate) const REPLY_VALUES_MAX: usize = 100_000;
/// Size up to which a task accepts further client messages. With the agent's output it must fit one record.
pub(crate) const CONVERSATION_BYTES_MAX: usize = 48 * 1024 * 1024;
/// An ended task is not evicted for this long, so that a waiting client can collect the result.
pub(crate) const EVICTION_GRACE: Duration = Duration::from_secs(1);
/// Agent output that each task may hold even when the memory budget is exhausted.
pub(crate) const GUARANTEED_OUTPUT_BYTES: usize = 64 * 1024;
