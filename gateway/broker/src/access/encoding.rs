//! Serializes a principal for a call to another node, or as the grant of a stored webhook. Its validator, protocol and
//! internal access are not carried over. The previous release reads these field names, so they must not change.

use std::collections::HashMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::info::PresenceInfo;
use super::key_rules::KeyRule;
use super::{AccessRules, Grant, Identity, Inner, Limits, Principal, Rights, Trust, UserLimits};
use crate::access::name_pattern::{InvalidPattern, NamePattern};
use crate::access::topic_grant::TopicGrant;
use crate::types::glob::Glob;
use crate::types::name::Name;

type EncodedRules = [Option<String>; 3];

#[derive(Serialize, Deserialize)]
struct Encoded {
    name: String,
    tags: Vec<String>,
    grants: Vec<(String, [EncodedRules; 3])>,
    topic_grants: Vec<(String, String, EncodedRules)>,
    terms: Terms,
    /// For each grant: whether a rule is for reading, its exchanges and its keys.
    #[serde(default)]
    key_rules: Vec<Vec<(bool, String, String)>>,
    /// The globs of each pattern that is made of them. They decide which binding keys it covers.
    #[serde(default)]
    globs: Vec<Vec<Vec<String>>>,
}

#[derive(Serialize, Deserialize)]
struct Terms {
    expires_at_ms: Option<u64>,
    #[serde(default)]
    issued_at_ms: Option<u64>,
    connections_max: Option<u32>,
    #[serde(default)]
    limits: UserLimits,
    is_loopback_only: bool,
    #[serde(default)]
    has_topic_keys: bool,
    #[serde(default)]
    display_name: Option<Box<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    presence_info: Option<PresenceInfo>,
    #[serde(default)]
    is_anonymous_reader: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_anonymous_user: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    hides_presence: bool,
    #[serde(default)]
    has_publisher_identity: bool,
    #[serde(default)]
    account: u64,
    #[serde(default)]
    has_partial_rights: bool,
    #[serde(default)]
    may_be_forged: bool,
    #[serde(default)]
    has_browser_scopes: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    excluded_vhosts: Vec<Box<str>>,
    #[serde(default)]
    own_rights: Option<Principal>,
}

impl Terms {
    fn of(principal: &Principal) -> Self {
        let Inner { identity, rights, limits } = &*principal.inner;
        Self {
            expires_at_ms: limits.expires_at_ms,
            issued_at_ms: identity.issued_at_ms,
            connections_max: limits.connections_max,
            limits: limits.per_user,
            is_loopback_only: limits.is_loopback_only,
            has_topic_keys: rights.has_topic_keys,
            display_name: identity.display_name.clone(),
            presence_info: identity.presence_info.clone(),
            is_anonymous_reader: identity.trust == Trust::AnonymousReader,
            is_anonymous_user: identity.trust == Trust::AnonymousUser,
            hides_presence: rights.hides_presence,
            has_publisher_identity: identity.is_named_in_messages,
            account: identity.account,
            has_partial_rights: rights.are_partial,
            may_be_forged: identity.may_be_forged,
            has_browser_scopes: principal.without_browser_scopes().is_some(),
            excluded_vhosts: rights.excluded_vhosts.clone(),
            own_rights: rights.own.clone(),
        }
    }

    fn trust(&self) -> Trust {
        if self.is_anonymous_reader {
            Trust::AnonymousReader
        } else if self.is_anonymous_user {
            Trust::AnonymousUser
        } else if self.has_browser_scopes {
            Trust::Browser
        } else {
            Trust::Service
        }
    }

    /// Returns a login that has no grants yet.
    fn into_login(self, name: Name, tags: Vec<Name>) -> Inner {
        let identity = Identity {
            name,
            account: self.account,
            trust: self.trust(),
            may_be_forged: self.may_be_forged,
            issued_at_ms: self.issued_at_ms,
            display_name: self.display_name,
            presence_info: self.presence_info,
            is_named_in_messages: self.has_publisher_identity,
            validator: None,
        };
        let rights = Rights {
            tags,
            excluded_vhosts: self.excluded_vhosts,
            has_topic_keys: self.has_topic_keys,
            hides_presence: self.hides_presence,
            are_partial: self.has_partial_rights,
            own: self.own_rights,
            ..Rights::default()
        };
        let limits = Limits {
            expires_at_ms: self.expires_at_ms,
            connections_max: self.connections_max,
            is_loopback_only: self.is_loopback_only,
            per_user: self.limits,
        };
        Inner { identity, rights, limits }
    }
}

fn encode(rules: &AccessRules) -> EncodedRules {
    rules.0.each_ref().map(|pattern| pattern.as_ref().map(NamePattern::to_string))
}

fn encode_globs(grants: &[Grant]) -> Vec<Vec<Vec<String>>> {
    let mut all = Vec::new();
    for pattern in grants.iter().flat_map(|grant| &grant.rules).flat_map(|rules| rules.0.iter().flatten()) {
        let Some(globs) = pattern.globs() else { continue };
        let globs: Vec<Vec<String>> = globs.iter().map(Glob::encode).collect();
        if !all.contains(&globs) {
            all.push(globs);
        }
    }
    all
}

fn decode_key_rule((is_read, exchanges, keys): (bool, String, String)) -> Result<KeyRule, InvalidPattern> {
    Ok(KeyRule { is_read, exchanges: NamePattern::restore(&exchanges)?, keys: NamePattern::restore(&keys)? })
}

impl Serialize for Principal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Rights { tags, grants, topic_grants, .. } = self.rights();
        let encoded = Encoded {
            name: self.name().to_string(),
            tags: tags.iter().map(Name::to_string).collect(),
            grants: grants.iter().map(|g| (g.vhost.to_string(), g.rules.each_ref().map(encode))).collect(),
            topic_grants: topic_grants
                .iter()
                .map(|g| (g.vhost.to_string(), g.exchange.to_string(), encode(&g.keys)))
                .collect(),
            terms: Terms::of(self),
            globs: encode_globs(grants),
            key_rules: grants
                .iter()
                .map(|g| {
                    g.key_rules
                        .iter()
                        .map(|r| (r.is_read, r.exchanges.to_string(), r.keys.to_string()))
                        .collect()
                })
                .collect(),
        };
        encoded.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Principal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let encoded = Encoded::deserialize(deserializer)?;
        let name = |text: &String| Name::new(text).map_err(D::Error::custom);
        // Most patterns occur several times. One that does not compile allows nothing.
        let mut compiled = HashMap::new();
        for globs in &encoded.globs {
            let globs = Vec::from_iter(globs.iter().map(|parts| Glob::decode(parts)));
            compiled
                .extend(NamePattern::from_globs(&globs).map(|pattern| (pattern.to_string(), Some(pattern))));
        }
        let mut decode = |rules: EncodedRules| {
            AccessRules(rules.map(|text| {
                compiled.entry(text?).or_insert_with_key(|text| NamePattern::restore(text).ok()).clone()
            }))
        };
        let tags = encoded.tags.iter().map(name).collect::<Result<_, _>>()?;
        let mut inner = encoded.terms.into_login(name(&encoded.name)?, tags);
        let mut all_key_rules = encoded.key_rules.into_iter();
        for (vhost, rules) in encoded.grants {
            let key_rules = all_key_rules.next().into_iter().flatten().map(decode_key_rule);
            let key_rules = key_rules.collect::<Result<_, InvalidPattern>>().map_err(D::Error::custom)?;
            inner.rights.grants.push(Grant {
                vhost: name(&vhost)?,
                rules: rules.map(&mut decode),
                key_rules,
            });
        }
        for (vhost, exchange, keys) in encoded.topic_grants {
            let vhost = name(&vhost)?;
            let exchange = name(&exchange)?;
            inner.rights.topic_grants.push(TopicGrant::with_rules(vhost, exchange, &decode(keys)));
        }
        Ok(Self::from_inner(inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::error::Access;

    #[test]
    fn key_rule_with_many_globs_reaches_another_node() {
        let globs: Vec<_> = (0..128).map(|n| Glob::with_any_text([&format!("rooms.{n:036}."), ""])).collect();
        let pattern = NamePattern::from_globs(&globs).unwrap();
        let grant = Grant::new(Name::from_static("/"), AccessRules::new(None, None, None));
        let grant = grant.with_key_rule(Access::Read, pattern.clone(), pattern);
        let sent = Principal::new(Name::from_static("ann"), Vec::new(), vec![grant]);
        let received: Principal = serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap();
        let keys = &received.rights().grants[0].key_rules[0].keys;
        assert_eq!([127, 128].map(|n| keys.is_match(&format!("rooms.{n:036}.chat"))), [true, false]);
    }

    #[test]
    fn trust_reaches_another_node_under_the_released_names() {
        let user = || Principal::unrestricted(Name::from_static("ann"));
        for (sent, flag) in [
            (user().with_service_rights(user()), "has_browser_scopes"),
            (user().with_trust(Trust::AnonymousUser), "is_anonymous_user"),
            (user().anonymous_reader(), "is_anonymous_reader"),
        ] {
            let json = serde_json::to_value(&sent).unwrap();
            assert_eq!(json["terms"][flag], true, "{flag}");
            assert_eq!(serde_json::from_value::<Principal>(json).unwrap().trust(), sent.trust());
        }
    }
}
