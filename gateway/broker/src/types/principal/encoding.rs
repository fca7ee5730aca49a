//! Serializes a principal for a call to another node. Its validator, protocol and internal access are not
//! carried over.

use std::collections::HashMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::key_rules::KeyRule;
use super::login::LoginTerms;
use super::{AccessRules, Inner, Principal, VhostGrant};
use crate::types::name::Name;
use crate::types::name_pattern::{InvalidPattern, NamePattern};
use crate::types::topic_grant::TopicGrant;

type EncodedRules = [Option<String>; 3];

#[derive(Serialize, Deserialize)]
struct Encoded {
    name: String,
    tags: Vec<String>,
    grants: Vec<(String, [EncodedRules; 3])>,
    topic_grants: Vec<(String, String, EncodedRules)>,
    terms: LoginTerms,
    /// For each grant: whether a rule is for reading, its exchanges and its keys.
    #[serde(default)]
    key_rules: Vec<Vec<(bool, String, String)>>,
    /// The globs of each pattern that is made of them. They decide which binding keys it covers.
    #[serde(default)]
    globs: Vec<Vec<Vec<String>>>,
}

fn encode(rules: &AccessRules) -> EncodedRules {
    rules.0.each_ref().map(|pattern| pattern.as_ref().map(NamePattern::to_string))
}

fn encode_globs(grants: &[VhostGrant]) -> Vec<Vec<Vec<String>>> {
    let mut all = Vec::new();
    for pattern in grants.iter().flat_map(|grant| &grant.rules).flat_map(|rules| rules.0.iter().flatten()) {
        let Some(globs) = pattern.globs() else { continue };
        let globs: Vec<Vec<String>> = globs.map(|parts| parts.map(str::to_owned).collect()).collect();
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
        let Inner { name, tags, grants, topic_grants, terms } = &*self.inner;
        let encoded = Encoded {
            name: name.to_string(),
            tags: tags.iter().map(Name::to_string).collect(),
            grants: grants.iter().map(|g| (g.vhost.to_string(), g.rules.each_ref().map(encode))).collect(),
            topic_grants: topic_grants
                .iter()
                .map(|g| (g.vhost.to_string(), g.exchange.to_string(), encode(&g.keys)))
                .collect(),
            terms: terms.clone(),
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
        for pattern in encoded.globs.iter().filter_map(|globs| NamePattern::from_globs(globs).ok()) {
            compiled.insert(pattern.to_string(), Some(pattern));
        }
        let mut decode = |rules: EncodedRules| {
            AccessRules(rules.map(|text| {
                compiled.entry(text?).or_insert_with_key(|text| NamePattern::restore(text).ok()).clone()
            }))
        };
        let mut inner = Inner {
            name: name(&encoded.name)?,
            tags: encoded.tags.iter().map(name).collect::<Result<_, _>>()?,
            grants: Vec::new(),
            topic_grants: Vec::new(),
            terms: encoded.terms,
        };
        let mut all_key_rules = encoded.key_rules.into_iter();
        for (vhost, rules) in encoded.grants {
            let key_rules = all_key_rules.next().into_iter().flatten().map(decode_key_rule);
            let key_rules = key_rules.collect::<Result<_, InvalidPattern>>().map_err(D::Error::custom)?;
            inner.grants.push(VhostGrant { vhost: name(&vhost)?, rules: rules.map(&mut decode), key_rules });
        }
        for (vhost, exchange, keys) in encoded.topic_grants {
            let (vhost, exchange) = (name(&vhost)?, name(&exchange)?);
            inner.topic_grants.push(TopicGrant::with_rules(vhost, exchange, &decode(keys)));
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
        let globs: Vec<_> = (0..128).map(|n| vec![format!("rooms.{n:036}."), String::new()]).collect();
        let pattern = NamePattern::from_globs(&globs).unwrap();
        let grant = VhostGrant::new(Name::from_static("/"), AccessRules::new(None, None, None));
        let grant = grant.with_key_rule(Access::Read, pattern.clone(), pattern);
        let sent = Principal::with_grants(Name::from_static("ann"), Vec::new(), vec![grant]);
        let received: Principal = serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap();
        let keys = &received.inner.grants[0].key_rules[0].keys;
        assert_eq!([127, 128].map(|n| keys.is_match(&format!("rooms.{n:036}.chat"))), [true, false]);
    }
}
