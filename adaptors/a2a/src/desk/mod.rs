//! What the gateway knows: agents, tasks, and what each agent has said. Pure state under one short lock; what of it is kept is the
//! keeper's.
//!
//! ```text
//! http ──► open a task ──► keeper: record and request in one block ──► the agent's queue ──► agent
//! http ◄── events of the task ◄── hear ◄── keeper ◄── framegate.reply.a2a ◄───────────────────┘
//! ```

mod agent;
mod event;
mod flow;
mod follow;
mod hear;
mod overview;
mod page;
mod record;
mod roster;
mod sweep;
mod table;
mod usage;
mod word;

pub(crate) use agent::{Agent, Hook, is_agent_name, queue_of, url_of};
pub(crate) use event::{Body, Event, Settles};
pub(crate) use follow::{Follow, Item};
pub(crate) use hear::Heard;
pub(crate) use page::{Filter, Place};
pub(crate) use record::{Push, Record, secret_of};
pub(crate) use table::{Desk, Found, Kept, Opened, Opening, Stands, agent_key};
pub(crate) use word::{DONE, Said, Word};
