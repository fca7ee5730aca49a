//! Every rule that decides what a login may do.
//!
//! [`Rights`](super::rights::Rights) only looks up what was granted. This file combines grants, topic permissions,
//! scopes and the login's [`Trust`].

use super::{Action, HIDDEN_NAME, Principal, Trust, groups, overlap};
use crate::AMQ_TOPIC;
use crate::access::topic_grant;
use crate::types::backlog::{is_backlog, is_pattern};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::{internal, presence_key};

/// The name under which permission patterns match the default exchange.
const DEFAULT_EXCHANGE: &str = "amq.default";

const EVERY_ACCESS: [Access; 3] = [Access::Read, Access::Write, Access::Configure];

/// The missing permission, as the error names it.
struct Refusal<'a>(Access, Kind, &'a str);

type Decision<'a> = Result<(), Refusal<'a>>;

fn allow_if(is_allowed: bool, access: Access, kind: Kind, name: &str) -> Decision<'_> {
    if is_allowed { Ok(()) } else { Err(Refusal(access, kind, name)) }
}

fn has_no_deny(topic_rules: &[String]) -> bool {
    !topic_rules.iter().any(|rule| rule.starts_with("deny"))
}

fn exchange_name(name: &str) -> &str {
    if name.is_empty() { DEFAULT_EXCHANGE } else { name }
}

impl Principal {
    /// Returns whether the login may perform `action` in `vhost`.
    #[inline]
    #[must_use]
    pub fn may(&self, action: Action<'_>, vhost: &str) -> bool {
        self.decide(action, vhost).is_ok()
    }

    /// Like [`may`](Self::may), with an error that names the missing permission.
    pub fn authorize(&self, action: Action<'_>, vhost: &Name) -> Result<(), BrokerError> {
        self.decide(action, vhost).map_err(|Refusal(access, kind, name)| {
            self.forbidden(access, kind, &Name::stored(name).unwrap_or_default(), vhost)
        })
    }

    /// Holds every access rule. A rule may build on others, down to `UseName` and `UseKey`.
    fn decide<'a>(&self, action: Action<'a>, vhost: &'a str) -> Decision<'a> {
        use Access::{Configure, Read, Write};
        use Action::*;

        let rights = self.rights();
        let trust = self.trust();
        let require = |action| self.decide(action, vhost);
        let may = |action| self.decide(action, vhost).is_ok();
        let names = |access, kind| rights.pattern(access, kind, vhost);
        let has_all_names = |access, kind| names(access, kind).is_some_and(|names| names.matches_all());
        let has_all_matches = |access, pattern: &str| {
            names(access, Kind::Topic).is_some_and(|topics| {
                topics.covers_binding(pattern)
                    || topics.prefix_glob().is_some_and(|glob| glob.covers_binding(pattern))
            })
        };
        let in_vhost = |is_allowed| allow_if(is_allowed, Read, Kind::Vhost, vhost);

        match action {
            Enter => in_vhost(rights.grant(vhost).is_some()),
            Use(access, kind, name) => {
                require(UseName(access, kind, name))?;
                let is_key = kind == Kind::Topic && access != Configure;
                if is_key { require(UseKey(access, AMQ_TOPIC, Some(name))) } else { Ok(()) }
            }
            UseName(access, kind, name) => {
                let is_relay_operator =
                    || access != Write && internal::is_local_relay_queue(name) && self.is_administrator();
                // A backlog is hidden under every kind, because a queue's name can stand for a topic.
                let is_internal_object = is_backlog(name)
                    || (kind == Kind::Queue
                        && internal::QueueRole::of(name).denies(access)
                        && !is_relay_operator());
                let subject = match kind {
                    Kind::Exchange => exchange_name(name),
                    Kind::Topic if access == Read => presence_key::topic_of(name),
                    _ => name,
                };
                let is_granted = names(access, kind).is_some_and(|names| names.is_match(subject));
                allow_if(is_granted && (self.is_internal || !is_internal_object), access, kind, name)
            }
            UseKey(access, exchange, requested) => {
                let exchange = exchange_name(exchange);
                let shown = requested.unwrap_or("#");
                let key = match requested {
                    // Only the server publishes presence events. They name every subscriber of their topic.
                    Some(key) if presence_key::is_reserved(key) && exchange == AMQ_TOPIC => {
                        let topic = presence_key::topic_of(key);
                        let is_allowed = access == Read && may(SeePresence) && may(ReadAsService(topic));
                        allow_if(is_allowed, access, Kind::Topic, shown)?;
                        Some(topic)
                    }
                    key => key,
                };
                let has_topic_permission = match self.client_keys().filter(|_| exchange == AMQ_TOPIC) {
                    Some(keys) => topic_grant::allows(keys, access, key),
                    None => rights
                        .topic_grant(vhost, exchange)
                        .is_none_or(|grant| grant.allows_user(self.name(), vhost, access, key)),
                };
                let has_scope =
                    rights.grant(vhost).is_none_or(|grant| grant.allows_key(access, exchange, key));
                allow_if(has_topic_permission && has_scope, access, Kind::Topic, shown)
            }
            UseExchange(access, exchange, key) => {
                if key.is_some_and(|key| may(UseTopicAsKey(access, exchange, key))) {
                    return Ok(());
                }
                require(UseName(access, Kind::Exchange, exchange))?;
                require(UseKey(access, exchange, key))
            }
            UseTopicAsKey(access, exchange, key) => {
                let topics_are_keys =
                    (rights.has_topic_keys || self.has_client_id()) && exchange == AMQ_TOPIC;
                allow_if(topics_are_keys, access, Kind::Exchange, exchange)?;
                require(Use(access, Kind::Topic, key))?;
                // A binding key may have wildcards.
                let is_covered = access != Read
                    || names(Read, Kind::Topic)
                        .is_some_and(|topics| topics.covers_binding(presence_key::topic_of(key)));
                allow_if(is_covered, access, Kind::Topic, key)
            }
            // The error reveals the queue's name only to a user who may read the queue.
            UseUnnamedQueue(access, queue) => require(Use(access, Kind::Queue, queue)).map_err(|_| {
                let shown = if may(Use(Read, Kind::Queue, queue)) { queue } else { HIDDEN_NAME };
                Refusal(access, Kind::Queue, shown)
            }),

            WriteAny => in_vhost(rights.grant(vhost).is_some_and(|grant| grant.has_write_pattern())),
            Forward(exchange, key) => {
                if exchange.is_empty() && key.is_none() {
                    // With arbitrary keys, the default exchange reaches every topic.
                    require(UseName(Write, Kind::Exchange, exchange))?;
                    require(UseKey(Write, AMQ_TOPIC, None))?;
                }
                require(UseExchange(Write, exchange, key))
            }
            Reply(queue) if !internal::is_private(queue) && may(UseExchange(Write, "", Some(queue))) => {
                Ok(())
            }
            Reply(queue) => require(Use(Write, Kind::Queue, queue)),
            ReplyToTopic(topic) if may(UseName(Write, Kind::Exchange, "")) => {
                require(UseKey(Write, "", Some(topic)))?;
                require(UseKey(Write, AMQ_TOPIC, Some(topic)))
            }
            // A permission on a queue's name does not cover the topic of that name.
            ReplyToTopic(topic) => require(Use(Write, Kind::Topic, topic)),
            SendToSessions(key) => {
                require(UseName(Write, Kind::Topic, key))
                    .or_else(|_| require(UseName(Write, Kind::Exchange, AMQ_TOPIC)))?;
                require(UseKey(Write, AMQ_TOPIC, Some(key)))
            }
            // Retained messages share a budget and need not expire, so a browser scope does not allow them.
            Retain(topic) => match self.without_browser_scopes() {
                Some(service) => service.decide(Use(Write, Kind::Topic, topic), vhost),
                None => Ok(()),
            },
            // With a lifetime or a delay, a browser could keep from a backend what the other browsers receive.
            SetTiming(topic) => match self.without_browser_scopes() {
                Some(service) if may(Use(Write, Kind::Topic, topic)) => {
                    service.decide(Use(Write, Kind::Topic, topic), vhost)
                }
                _ => Ok(()),
            },

            ReadAllNames => in_vhost(has_all_names(Read, Kind::Queue) && has_all_names(Read, Kind::Topic)),
            ReadAny => in_vhost(names(Read, Kind::Queue).is_some() || names(Read, Kind::Topic).is_some()),
            ReadSomeTopics(pattern) => {
                if presence_key::is_reserved(pattern) {
                    allow_if(may(SeePresence) && !trust.is_anonymous(), Read, Kind::Topic, pattern)?;
                    rights.own.as_ref().map_or(Ok(()), |own| own.decide(action, vhost))?;
                }
                let can_match = names(Read, Kind::Topic)
                    .is_some_and(|topics| overlap::can_match(topics, presence_key::topic_of(pattern)));
                allow_if(can_match, Read, Kind::Topic, pattern)
            }
            ReadAllTopics(pattern) => {
                allow_if(has_all_matches(Read, presence_key::topic_of(pattern)), Read, Kind::Topic, pattern)?;
                require(UseKey(Read, AMQ_TOPIC, None))
            }
            // Scopes can grant a queue without the topic of its name.
            ReadTopicThroughQueue(name) if may(Use(Read, Kind::Queue, name)) => {
                require(Use(Read, Kind::Topic, name))
            }
            ReadTopicThroughQueue(name) => require(UseKey(Read, AMQ_TOPIC, Some(name))),
            ReadAsService(topic) => {
                allow_if(!trust.is_anonymous(), Read, Kind::Topic, topic)?;
                rights.own.as_ref().map_or(Ok(()), |own| own.decide(Receive(Some(topic)), vhost))
            }
            Receive(key) => {
                require(key.map_or(ReadAllNames, |key| UseName(Read, Kind::Topic, key)))
                    .or_else(|_| require(UseName(Read, Kind::Exchange, AMQ_TOPIC)))?;
                require(UseKey(Read, AMQ_TOPIC, key))
            }
            SubscribeSession(pattern) => {
                // A wildcard only has to be able to match a readable topic, because each delivery is checked.
                let is_allowed = if pattern.split('.').any(|word| matches!(word, "*" | "#")) {
                    let is_hidden = presence_key::is_reserved(pattern) && trust.is_anonymous();
                    (may(UseName(Read, Kind::Exchange, AMQ_TOPIC)) && !is_hidden)
                        || may(ReadSomeTopics(pattern))
                } else {
                    may(Receive(Some(pattern)))
                };
                allow_if(is_allowed, Read, Kind::Topic, pattern)
            }
            // Without a `deny`, only a wildcard of the rules can match a wildcard that is taken as a word.
            ReceiveAll(pattern) if self.topic_rules().is_some_and(has_no_deny) => {
                let shortest = pattern.strip_suffix(".#").unwrap_or(pattern);
                let long = pattern.replace('#', &["#"; 64].join("."));
                let keys = [shortest, pattern, long.as_str()];
                let is_covered = keys.into_iter().all(|key| self.may(Receive(Some(key)), vhost));
                allow_if(is_covered, Read, Kind::Topic, pattern)
            }
            // The last case is the rule for a binding, whose messages are not checked either.
            ReceiveAll(pattern) => require(Receive((!pattern.contains(['*', '#'])).then_some(pattern)))
                .or_else(|_| require(ReadAllTopics(pattern)))
                .or_else(|_| require(UseExchange(Read, AMQ_TOPIC, Some(pattern)))),
            // A member takes messages away from the others, so neither a browser scope nor a public topic is enough.
            SubscribeShared(pattern) => self.own_rights().decide(SubscribeSession(pattern), vhost),
            Consume(kind, name) => {
                allow_if(trust != Trust::AnonymousReader, Read, kind, name)?;
                let read =
                    if kind == Kind::Topic { UseGroupTopic(Read, name) } else { Use(Read, kind, name) };
                self.own_rights().decide(read, vhost)
            }
            // Any member may get any event, so a part of a pattern's topics is not enough.
            UseGroupTopic(access, topic) => {
                require(Use(access, Kind::Topic, topic))?;
                match access {
                    _ if !is_pattern(topic) => Ok(()),
                    Read => require(ReadAllTopics(topic)),
                    _ => allow_if(has_all_matches(access, topic), access, Kind::Topic, topic),
                }
            }
            JoinGroup(topic, group) => {
                require(UseGroupTopic(Read, topic))?;
                allow_if(may(Consume(Kind::Topic, topic)), Read, Kind::Group, topic)?;
                let is_private = !self.joins_private_groups && groups::is_private(group);
                if is_private { require(UseGroupTopic(Configure, topic)) } else { Ok(()) }
            }
            // Unlike a new webhook, one of an earlier release may depend on a public topic.
            KeepWebhook(topic) => self.service_rights().decide(Use(Read, Kind::Topic, topic), vhost),

            See(kind, name) => {
                let is_hidden = kind == Kind::Queue && !self.is_internal && internal::is_internal(name);
                let viewer = if kind == Kind::Group { self.service_rights() } else { self };
                let has_access = |access| viewer.may(UseName(access, kind, name), vhost);
                let is_visible =
                    (self.may_monitor() && may(Enter)) || EVERY_ACCESS.into_iter().any(has_access);
                allow_if(is_visible && !is_hidden, Read, kind, name)
            }
            SeeAllTopics => {
                require(Enter)?;
                let has_all_topics = |access| has_all_names(access, Kind::Topic);
                in_vhost(self.may_monitor() || EVERY_ACCESS.into_iter().any(has_all_topics))
            }
            // A publisher may check that its destination exists.
            ProbeQueue(name) if !internal::is_private(name) && may(UseName(Write, Kind::Exchange, "")) => {
                Ok(())
            }
            ProbeQueue(name) if may(Use(Write, Kind::Queue, name)) => Ok(()),
            ProbeQueue(name) => require(See(Kind::Queue, name)),
            SeeGroups(topic) => match trust {
                Trust::AnonymousReader => Err(Refusal(Read, Kind::Group, topic)),
                Trust::Browser => require(See(Kind::Group, topic)),
                Trust::Service | Trust::AnonymousUser => Ok(()),
            },
            SeePresence => in_vhost(!rights.hides_presence && trust != Trust::AnonymousReader),
            SeeGroupMembers => {
                require(SeePresence)?;
                in_vhost(!trust.is_anonymous())?;
                self.service_rights().decide(Enter, vhost)
            }
            AppearInPresence => in_vhost(
                trust != Trust::AnonymousReader && !self.is_internal && !self.identity().may_be_forged,
            ),

            Route(access, kind, name) => {
                let service = self.service_rights();
                service.decide(Use(access, kind, name), vhost)?;
                service.decide(Use(Configure, kind, name), vhost)
            }
            // A pattern covers topics that do not exist yet, so it needs the permissions of a binding.
            RoutePattern(access, pattern) => {
                self.service_rights().decide(UseExchange(access, AMQ_TOPIC, Some(pattern)), vhost)
            }
            // No permission on names is enough, because browsers may have those too. Public topics admit every user
            // to their vhost, so they do not count.
            Revoke => {
                in_vhost(self.has_tag("revoker") || self.is_administrator())?;
                self.own_rights().decide(Enter, vhost)
            }
            RevokeEverywhere => {
                in_vhost(self.is_administrator())?;
                require(Revoke)
            }

            // Half of the limit is reserved for users who may do more than read.
            CreateByReading { has_room: true, .. } if trust != Trust::AnonymousReader => Ok(()),
            CreateByReading { kind, name, .. } => {
                require(Use(Write, kind, name)).or_else(|_| require(Use(Configure, kind, name)))
            }
            UseSessionReserve => {
                in_vhost(!trust.is_anonymous())?;
                self.service_rights().decide(WriteAny, vhost)
            }
            UseConnectionReserve => in_vhost(!trust.is_anonymous()),
        }
    }
}
