//! Consumer group membership. A group is created when its first member joins.
//!
//! A member's filter cannot use `sql`. The broker stores the first member's filter with the group, and refuses a member
//! with another one.

use std::sync::Arc;

use framegate_adaptor_api::internal::{WantedGroup, parse_distribution};
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::{Client, Egress, HttpContext};
use framegate_broker::internal::RetrySettings;
use framegate_broker::limits::RETRY_ATTEMPTS_MAX;
use framegate_broker::{BrokerError, Envelope, Filter, GroupStart, Member, Name, Offset, Origin};
use framegate_frame::Frame;

use crate::codec::Codec;
use crate::event::{Location, to_unix_ms};
use crate::filter::Filters;
use crate::http::problem::Problem;
use crate::http::query::Query;

/// Why a group refuses a filter. The shard evaluates it, and the cost of CESQL depends on the event.
pub(crate) const NO_SQL: &str = "cannot use the sql dialect in a consumer group";

/// The values that [`parse_start`] accepts, for error messages.
pub(crate) const START_POSITIONS: &str = "latest, earliest, a cursor, offset:N or an RFC 3339 time";

/// A client's request to join a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) group: WantedGroup,
    /// In a sticky group, a member that reconnects under the same name gets the same keys.
    member: Option<Name>,
    filters: Filters,
}

impl Membership {
    /// Parses the parameters `group`, `member`, `from`, `distribution`, `maxAttempts` and `scheduleMs`, and notes
    /// whether `ack` is `auto`.
    pub(crate) fn read(topic: &str, query: &Query, filters: Filters) -> Result<Self, Problem> {
        let invalid = |name, detail| Err(Problem::at(Location::Query(name), detail));
        let Some(group) = query.get("group") else { return invalid("group", "is missing") };
        let Some(start) = query.get("from").map_or(Some(GroupStart::Latest), parse_start) else {
            return Err(query.invalid("from", START_POSITIONS));
        };
        let distribution = parse_distribution(query.get("distribution"), !filters.is_empty())
            .map_err(|expected| query.invalid("distribution", expected))?;
        if filters.has_sql() {
            return invalid("filter", NO_SQL);
        }
        let member = query.get("member").map(Name::declared).transpose()?;
        let topic = Name::topic_or_pattern(topic)?;
        let name = Name::declared(group)?;
        let is_auto_ack = query.get("ack") == Some("auto");
        let group = WantedGroup {
            topic,
            name,
            start,
            distribution,
            filter: filters.describe(),
            is_auto_ack,
            retry: retry_settings(query)?,
        };
        Ok(Self { group, member, filters })
    }

    /// Creates the group if it does not exist. Returns whether it then lacks events from its requested start on.
    pub(crate) async fn ensure(&self, client: &Client) -> Result<bool, BrokerError> {
        match self.group.define_if_missing(client.call(self.group.lookup()).await)? {
            Some(define) => Ok(client.call(define).await?.is_start_lost()),
            None => Ok(false),
        }
    }

    pub(crate) fn member(&self, codec: &Arc<Codec>) -> Member {
        let filter = (!self.filters.is_empty()).then(|| {
            member_filter(Name::default(), self.group.topic.clone(), self.filters.clone(), Arc::clone(codec))
        });
        Member { name: self.member.clone(), filter, ..Member::of(self.group.name.clone()) }
    }
}

/// Parses `maxAttempts`, and `scheduleMs`, which may be repeated or separate its delays with commas.
fn retry_settings(query: &Query) -> Result<RetrySettings, Problem> {
    let attempts_max = query.number("maxAttempts", 1, RETRY_ATTEMPTS_MAX.into())?;
    let delays = query.all("scheduleMs").flat_map(|list| list.split(',')).map(str::parse);
    let delays: Vec<u64> = delays
        .collect::<Result<_, _>>()
        .map_err(|_| query.invalid("scheduleMs", "delays in milliseconds, such as 1000,30000"))?;
    Ok(RetrySettings::new(attempts_max, (!delays.is_empty()).then_some(delays))?)
}

/// A member's filters, which the broker evaluates when it assigns an event.
struct MemberFilter {
    filters: Filters,
    codec: Arc<Codec>,
    /// A placeholder, because the broker does not pass the event's position to filters.
    origin: Origin,
}

impl Filter for MemberFilter {
    fn matches(&self, envelope: &Envelope, frame: &Frame) -> bool {
        let origin = &self.origin;
        let headers = &self.codec.headers;
        self.filters.matches_message(&self.codec, Egress { envelope, frame, origin, headers })
    }

    fn describe(&self) -> String {
        self.filters.describe()
    }

    fn export(&self) -> Option<String> {
        serde_json::to_string(&(self.origin.name.as_str(), self.codec.accept().as_str(), &self.filters)).ok()
    }
}

pub(crate) fn member_filter(
    vhost: Name,
    topic: Name,
    filters: Filters,
    codec: Arc<Codec>,
) -> Arc<dyn Filter> {
    let origin = Origin { vhost, name: topic, id: 0, seq: 0 };
    Arc::new(MemberFilter { filters, codec, origin })
}

/// Rebuilds the filter of a member on another node.
pub(crate) fn restore_filter(text: &str, context: &HttpContext) -> Option<Arc<dyn Filter>> {
    let (topic, accept, filters): (String, Option<String>, Filters) = serde_json::from_str(text).ok()?;
    let accept = accept.map_or(Ok(Accept::Default), |accept| accept.parse()).ok()?;
    let codec = Codec::new(&context.adaptors, &context.state).with_accept(accept);
    Some(member_filter(Name::default(), Name::declared(&topic).ok()?, filters, codec))
}

/// Parses `latest`, `earliest`, a cursor, `offset:N` or an RFC 3339 time.
pub(crate) fn parse_start(text: &str) -> Option<GroupStart> {
    Some(match (text, text.strip_prefix("offset:")) {
        ("latest", _) => GroupStart::Latest,
        ("earliest", _) => GroupStart::Earliest,
        (_, Some(offset)) => GroupStart::Offset(Offset(offset.parse().ok()?)),
        (_, None) => match text.parse() {
            Ok(cursor) => GroupStart::After(cursor),
            Err(_) => GroupStart::Time(u64::try_from(to_unix_ms(text)?).unwrap_or(0)),
        },
    })
}

#[cfg(test)]
mod tests {
    use framegate_broker::{Define, Distribution, Kind, Request};
    use serde_json::json;

    use super::*;

    fn join(query: &str, filters: &serde_json::Value) -> Result<Membership, Problem> {
        Membership::read("t", &Query::parse(Some(query)), Filters::parse(filters).expect("filters"))
    }

    #[test]
    fn parses_start_positions() {
        assert_eq!(parse_start("earliest"), Some(GroupStart::Earliest));
        assert_eq!(parse_start("latest"), Some(GroupStart::Latest));
        assert_eq!(parse_start("offset:7"), Some(GroupStart::Offset(Offset(7))));
        assert_eq!(parse_start("1970-01-01T00:00:01Z"), Some(GroupStart::Time(1000)));
        for invalid in ["", "offset:", "offset:x", "last", "now"] {
            assert_eq!(parse_start(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn filters_require_a_filtered_or_ordered_group() {
        let kind = json!([{"exact": {"type": "a"}}]);
        let ordered = join("group=g&distribution=ordered", &kind).unwrap();
        assert_eq!(ordered.group.distribution, Some(Distribution::Ordered));
        assert_eq!(join("group=g", &json!([])).unwrap().group.distribution, None);
        for (query, filters) in [
            ("", &json!([])),
            ("group=g&distribution=sticky", &kind),
            ("group=g&distribution=round", &json!([])),
            ("group=g&from=x", &json!([])),
            ("group=g", &json!([{"not": {"sql": "TRUE"}}])),
        ] {
            assert_eq!(join(query, filters).unwrap_err().status, 400, "{query}");
        }
    }

    #[test]
    fn defines_a_missing_group_and_propagates_other_errors() {
        let sticky = join("group=g&distribution=sticky&from=earliest", &json!([])).unwrap().group;
        let missing = BrokerError::NotFound {
            kind: Kind::Group,
            name: Name::from_static("g"),
            vhost: Name::from_static("/"),
        };
        let request = sticky.define_if_missing(Err(missing)).unwrap();
        let Some(Request::Define(Define::Group(spec))) = request else { panic!("{request:?}") };
        assert_eq!((spec.start, spec.lease_ms), (GroupStart::Earliest, Some(30_000)));
        assert!(matches!(spec.distribution, Distribution::Sticky(_)));
        assert!(matches!(sticky.define_if_missing(Err(BrokerError::Stopping)), Err(BrokerError::Stopping)));
    }
}
