//! Creates a consumer group when its first member joins, with the same options for each of our own interfaces.
//!
//! Such a group has no attempt limit. Its delivery pauses 65,536 events after the oldest unsettled one.

use std::mem::discriminant;

use framegate_broker::{
    BrokerError, Define, Distribution, GroupSpec, GroupStart, KeySource, Kind, Name, Query, Reply, Request,
    Retry,
};

/// The attribute by which a sticky group assigns events to members.
const PARTITION_KEY: &str = "partitionkey";
/// The lease of a member that sets none.
const LEASE_MS: u64 = 30_000;

/// The group that a client asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedGroup {
    /// The topic or pattern.
    pub topic: Name,
    /// The group's name.
    pub name: Name,
    /// Applies only if the group is created.
    pub start: GroupStart,
    /// `None` accepts an existing group's distribution, and creates a balanced group, or a filtered one.
    pub distribution: Option<Distribution>,
    /// The [text](framegate_broker::Filter::describe) of the member's filter, or an empty one.
    pub filter: String,
    /// Whether the member's events are settled as soon as they are sent.
    pub is_auto_ack: bool,
}

impl WantedGroup {
    /// Returns the query whose result [`Self::define_if_missing`] takes.
    #[must_use]
    pub fn lookup(&self) -> Request {
        Request::Query(Query::Group { topic: self.topic.clone(), group: self.name.clone() })
    }

    /// Returns the request that creates the group, or `None` if it exists.
    ///
    /// # Errors
    /// `Inequivalent` if the existing group has a different distribution, which includes one without a filter if
    /// this member has one. `Invalid` for automatic acks in an ordered group. Also any error of the lookup but `NotFound`.
    pub fn define_if_missing(
        &self,
        result: Result<Reply, BrokerError>,
    ) -> Result<Option<Request>, BrokerError> {
        self.start.check_for(&self.topic)?;
        let info = match result {
            Ok(Reply::Group(info)) => info,
            Ok(_) => return Ok(None),
            Err(BrokerError::NotFound { .. }) => {
                let spec = self.spec();
                self.check_acks(&spec.distribution)?;
                return Ok(Some(Request::Define(Define::Group(spec))));
            }
            Err(error) => return Err(error),
        };
        let current = &info.spec.distribution;
        match &self.distribution {
            _ if !self.filter.is_empty()
                && !matches!(current, Distribution::Filtered | Distribution::Ordered) =>
            {
                Err(BrokerError::other_group_filter(&self.name, "", &self.filter))
            }
            Some(requested) if discriminant(requested) != discriminant(current) => {
                Err(BrokerError::Inequivalent {
                    kind: Kind::Group,
                    name: self.name.clone(),
                    argument: "distribution".to_owned(),
                    current: distribution_name(current).to_owned(),
                    given: distribution_name(requested).to_owned(),
                })
            }
            _ => self.check_acks(current).map(|()| None),
        }
    }

    fn check_acks(&self, distribution: &Distribution) -> Result<(), BrokerError> {
        if self.is_auto_ack && *distribution == Distribution::Ordered {
            return Err(BrokerError::Invalid {
                what: "group",
                value: self.name.to_string(),
                reason: "is ordered and requires explicit acks; an automatic ack would release a key's next event \
                         while this one is in progress",
            });
        }
        Ok(())
    }

    fn spec(&self) -> GroupSpec {
        let default = if self.filter.is_empty() { Distribution::LoadBalance } else { Distribution::Filtered };
        GroupSpec {
            start: self.start,
            distribution: self.distribution.clone().unwrap_or(default),
            // The group has no dead-letter topic, so a limit would discard events.
            retry: Retry { attempts_max: 0, ..Retry::default() },
            lease_ms: Some(LEASE_MS),
            ..GroupSpec::new(self.topic.clone(), self.name.clone())
        }
    }
}

/// Parses a member's option `distribution`.
///
/// # Errors
/// Returns the values that the option may have.
pub fn parse_distribution(
    text: Option<&str>,
    has_filter: bool,
) -> Result<Option<Distribution>, &'static str> {
    Ok(Some(match text {
        None => return Ok(None),
        Some("filtered") => Distribution::Filtered,
        Some("ordered") => Distribution::Ordered,
        Some(_) if has_filter => return Err("filtered or ordered when a member has filters"),
        Some("balanced") => Distribution::LoadBalance,
        Some("sticky") => Distribution::Sticky(KeySource::Attribute(Name::from_static(PARTITION_KEY))),
        Some(_) => return Err("balanced, sticky, ordered or filtered"),
    }))
}

fn distribution_name(distribution: &Distribution) -> &'static str {
    match distribution {
        Distribution::LoadBalance => "balanced",
        Distribution::Sticky(_) => "sticky",
        Distribution::Filtered => "filtered",
        Distribution::Ordered => "ordered",
    }
}
