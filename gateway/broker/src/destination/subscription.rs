//! Authorizes topic subscriptions and their replays.

use super::creation::{Usage, check_reader_creation};
use crate::AMQ_TOPIC;
use crate::access::{Action, Principal};
use crate::feed::{Subscribe, TopicAuthorizer};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::presence_key;

const PATTERNS_MAX: usize = 100;

/// A subscription whose user may read every topic that it names without a wildcard.
pub(crate) struct AuthorizedSubscribe {
    request: Subscribe,
    principal: Principal,
    /// Whether a wildcard may match topics that the user must not read.
    is_filtered: bool,
}

impl AuthorizedSubscribe {
    pub(crate) fn new(principal: &Principal, vhost: &Name, request: Subscribe) -> Result<Self, BrokerError> {
        if !(1..=PATTERNS_MAX).contains(&request.patterns.len()) {
            return Err(BrokerError::Invalid {
                what: "number of topics",
                value: request.patterns.len().to_string(),
                reason: "must be between 1 and 100",
            });
        }
        let reads_any = principal.may(Action::ReadAny, vhost);
        let reads_all = principal.may(Action::ReadAllNames, vhost)
            && principal.may(Action::UseKey(Access::Read, AMQ_TOPIC, None), vhost);
        let mut is_filtered = false;
        for pattern in &request.patterns {
            Name::declared(pattern)?;
            if !reads_any || !is_wildcard(pattern) {
                principal.check(Access::Read, Kind::Topic, pattern, vhost)?;
            } else if presence_key::is_reserved(pattern) {
                // A node checks its clients' events itself, and one of release 0.1.4 would pass these to a browser.
                if principal.without_browser_scopes().is_some() {
                    principal.authorize(Action::ReadSomeTopics(pattern), vhost)?;
                }
                is_filtered = true;
            } else {
                is_filtered |= !reads_all;
            }
        }
        Ok(Self { request, principal: principal.clone(), is_filtered })
    }

    #[cfg(test)]
    pub(crate) fn unchecked(request: Subscribe) -> Self {
        Self { request, principal: Principal::unrestricted(Name::from_static("test")), is_filtered: false }
    }

    pub(crate) fn principal(&self) -> &Principal {
        &self.principal
    }

    pub(crate) fn request(&self) -> &Subscribe {
        &self.request
    }

    /// Returns the topics that are named without a wildcard.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &Name> {
        self.request
            .patterns
            .iter()
            .filter(|pattern| !is_wildcard(pattern) && !presence_key::is_reserved(pattern))
    }

    /// Returns whether the subscription creates a missing topic. If not, it waits for another user to do so.
    pub(crate) fn may_create(&self, topic: &Name, vhost: &Name, usage: Usage) -> bool {
        !self.principal.may_be_forged()
            && check_reader_creation(&self.principal, Kind::Topic, topic, vhost, usage).is_ok()
    }

    /// Returns the check for each event, or `None` if every event is readable.
    pub(crate) fn authorizer(&self, vhost: &Name) -> Option<TopicAuthorizer> {
        self.is_filtered.then(|| TopicAuthorizer::new(self.principal.clone(), vhost.clone()))
    }
}

fn is_wildcard(pattern: &Name) -> bool {
    pattern.contains(['*', '#'])
}
