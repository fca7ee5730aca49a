//! Creates a consumer group when its first member joins, with the same options for each of our own interfaces.

use std::mem::discriminant;

use framegate_broker::internal::RetrySettings;
use framegate_broker::{
    BrokerError, Define, Distribution, GroupSpec, GroupStart, KeySource, Kind, Name, Query, Reply, Request,
    Retry,
};

/// The attribute by which a sticky group assigns events to members.
const PARTITION_KEY: &str = "partitionkey";
/// The lease of a member that sets none.
pub const GROUP_LEASE_MS: u64 = 30_000;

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
    /// The delivery limit and retry schedule. An absent one accepts an existing group's.
    pub retry: RetrySettings,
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
    /// `Inequivalent` if the existing group has other retry settings or another distribution, which includes one without
    /// a filter if this member has one. `Invalid` for automatic acks in an ordered group. Also any error of the
    /// lookup but `NotFound`.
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
        info.spec.retry_settings.admit(&self.name, &self.retry)?;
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
                    current: current.as_str().to_owned(),
                    given: requested.as_str().to_owned(),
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
            retry: Retry { attempts_max: 0, ..Retry::default() },
            retry_settings: self.retry.clone(),
            lease_ms: Some(GROUP_LEASE_MS),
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
