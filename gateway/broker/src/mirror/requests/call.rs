//! The requests that a mirror can send to the owner.

use std::sync::Arc;

use crate::shared::UserQuery;
use crate::types::callback::{DropGuard, contain};
use crate::types::error::BrokerError;
use crate::types::group::{DeliveryOrder, Filter, GroupSpec, HistoryQuery, Member};
use crate::types::ids::{ConsumerId, RequestId};
use crate::types::name::Name;
use crate::types::request::{Answer, Consume, Credit, Define, Outcome, Publish, Query, Request, Settle};

/// Rebuilds the filter of a group member from its [`Filter::export`]. Returns `None` for a text that it does not know.
pub type RestoreFilter = dyn Fn(&str) -> Option<Arc<dyn Filter>> + Send + Sync;

/// The subset of [`Request`] that WebSocket sessions use.
pub(super) enum Call {
    Publish(Publish),
    Atomic(Vec<Publish>),
    Consume(Consume),
    ConsumeGroup { consume: Consume, group: Name, name: Option<Name>, filter: Option<String> },
    Mailbox(ConsumerId, &'static str),
    Credit(ConsumerId, Option<u32>),
    Cancel(ConsumerId),
    Settle(Settle),
    Recover(Option<ConsumerId>),
    DefineGroup(GroupSpec),
    Group(Name, Name),
    History(HistoryQuery),
    Presence(Name, Option<UserQuery>),
}

/// The calls of one batch. It must be the last field of a message, because its encoding has an optional end.
pub(super) struct Calls(pub(super) Vec<(RequestId, Call)>);

impl Call {
    /// Returns `None` if the request is not supported.
    pub(super) fn new(request: Request) -> Option<Self> {
        // Cumulative confirms and returned messages are not carried back.
        let publish = |request| match request {
            Request::Publish(publish) if publish.answer != Answer::Cumulative && !publish.mandatory => {
                Some(publish)
            }
            _ => None,
        };
        Some(match request {
            Request::Publish(_) => Self::Publish(publish(request)?),
            Request::Atomic(parts) => Self::Atomic(parts.into_iter().map(publish).collect::<Option<_>>()?),
            Request::Consume(consume) => Self::Consume(consume),
            Request::ConsumeGroup(consume, Member { group, name, filter, order: DeliveryOrder::Oldest }) => {
                let filter = match filter {
                    Some(filter) => {
                        let filter = DropGuard::new(filter);
                        Some(contain("group filter", || filter.export())??)
                    }
                    None => None,
                };
                Self::ConsumeGroup { consume, group, name, filter }
            }
            Request::Mailbox { consumer, prefix } => Self::Mailbox(consumer, prefix),
            Request::Credit(Credit::Consumer(consumer, prefetch)) => Self::Credit(consumer, prefetch),
            Request::Cancel(consumer) => Self::Cancel(consumer),
            // An owner of 0.1.4 would close the channel at a release, as it would at `Credit::Ahead`.
            Request::Settle(settle) if settle.details.is_none() && settle.outcome != Outcome::Release => {
                Self::Settle(settle)
            }
            Request::Recover(consumer) => Self::Recover(consumer),
            Request::Define(Define::Group(spec)) => Self::DefineGroup(spec),
            Request::Query(Query::Group { topic, group }) => Self::Group(topic, group),
            Request::Query(Query::History(query)) => Self::History(query),
            Request::Query(Query::Presence(topic)) => Self::Presence(topic, None),
            _ => return None,
        })
    }

    /// Converts a request that is made without a connection. Returns `None` unless it only publishes.
    pub(super) fn of_publishes(request: Request) -> Option<Self> {
        let publish = |request| if let Request::Publish(publish) = request { Some(publish) } else { None };
        match request {
            Request::Atomic(parts) => parts.into_iter().map(publish).collect::<Option<_>>().map(Self::Atomic),
            request => publish(request).map(Self::Publish),
        }
    }

    /// Fails with `NotSupported` if no plugin of this node knows a member's filter.
    pub(super) fn into_request(self, restore: &RestoreFilter) -> Result<Request, BrokerError> {
        Ok(match self {
            Self::Publish(publish) => Request::Publish(publish),
            Self::Atomic(parts) => {
                let part = |publish| Request::Publish(Publish { answer: Answer::Part, ..publish });
                Request::Atomic(parts.into_iter().map(part).collect())
            }
            Self::Consume(consume) => Request::Consume(consume),
            Self::ConsumeGroup { consume, group, name, filter } => {
                let filter = filter.map(|text| restore_filter(&text, restore)).transpose()?;
                Request::ConsumeGroup(consume, Member { name, filter, ..Member::of(group) })
            }
            Self::Mailbox(consumer, prefix) => Request::Mailbox { consumer, prefix },
            Self::Credit(consumer, prefetch) => Request::Credit(Credit::Consumer(consumer, prefetch)),
            Self::Cancel(consumer) => Request::Cancel(consumer),
            Self::Settle(settle) => Request::Settle(settle),
            Self::Recover(consumer) => Request::Recover(consumer),
            Self::DefineGroup(spec) => Request::Define(Define::Group(spec)),
            Self::Group(topic, group) => Request::Query(Query::Group { topic, group }),
            Self::History(query) => Request::Query(Query::History(query)),
            Self::Presence(topic, _) => Request::Query(Query::Presence(topic)),
        })
    }

    /// Returns whether the request gets a reply even if it succeeds.
    pub(super) fn has_reply(&self) -> bool {
        match self {
            Self::Publish(publish) => publish.answer == Answer::Reply,
            Self::Settle(settle) => settle.answer,
            _ => true,
        }
    }

    /// Returns the size of the published frames.
    pub(super) fn frame_bytes(&self) -> usize {
        match self {
            Self::Publish(publish) => publish.frame.as_bytes().len(),
            Self::Atomic(parts) => parts.iter().map(|publish| publish.frame.as_bytes().len()).sum(),
            _ => 0,
        }
    }
}

fn restore_filter(text: &str, restore: &RestoreFilter) -> Result<Arc<dyn Filter>, BrokerError> {
    let filter = contain("group filter", || restore(text)).flatten();
    let filter = filter.ok_or(BrokerError::NotSupported { what: "this filter of a group member" })?;
    Ok(Arc::new(DropGuard::new(filter)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_while_restoring_a_filter_refuses_its_member() {
        let restored = restore_filter("faulty", &|_| panic!("injected"));
        assert!(matches!(restored, Err(BrokerError::NotSupported { .. })));
    }
}
