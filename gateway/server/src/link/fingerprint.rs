//! Detects differences between the settings of two nodes without disclosing secrets, and decides which of
//! them prevent a link.

use std::collections::BTreeMap;

use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::auth::{AuthDigests, defines_logins};
use crate::config::Config;
use crate::listeners::{CLUSTER, ListenerPlan};
use crate::rolling::{Retention, describe_engine};

/// The settings that cannot change one node at a time.
const FIXED: [&str; 4] = ["shards", "placement", "engines", "auth.allow_anonymous"];

/// A keyed digest of each setting, by its configuration key.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    current: BTreeMap<String, u64>,
    details: Details,
}

/// What decides whether nodes with different settings can work together.
#[derive(Clone, Serialize, Deserialize)]
struct Details {
    node: String,
    /// The number of times that the node has loaded its settings.
    revision: u64,
    /// Whether the node has been linked to another. It then stays in the cluster when a stricter node takes over.
    has_joined: bool,
    /// The digest of each listener, by name.
    listeners: BTreeMap<String, u64>,
    retention: Retention,
    allows_lower_retention: bool,
    /// Whether a client listener has an address other than loopback.
    is_exposed: bool,
    /// Whether `auth.allow_anonymous` or `auth.require_login` decides if anonymous clients are served.
    has_login_rule: bool,
    /// Whether the file has a user, a token or JWT settings.
    has_logins: bool,
    /// An edge never owns a shard, so its routes and retention never apply.
    is_edge: bool,
}

impl Details {
    /// Returns whether the node serves anonymous clients only because its file has no credentials.
    fn lacks_credentials(&self) -> bool {
        !self.has_login_rule && !self.has_logins
    }

    /// Fails if linking a standby to this owner could give anonymous clients access that they lack now.
    fn check_access(&self, standby: &Self) -> Result<(), String> {
        if self.lacks_credentials() && standby.is_exposed {
            let reason = "the owner has no credentials, but the standby listens beyond loopback; add a user or \
                          a token on every node, or set auth.require_login";
            return Err(reason.to_owned());
        }
        if standby.lacks_credentials() && !self.lacks_credentials() && !standby.has_joined {
            return Err("the standby has no credentials; add some, or set auth.require_login".to_owned());
        }
        Ok(())
    }
}

impl Fingerprint {
    pub(super) fn new(
        key: &hmac::Key,
        config: &Config,
        planned: &[ListenerPlan],
        auth: &AuthDigests,
    ) -> Self {
        let for_clients = || planned.iter().filter(|listener| listener.name != CLUSTER);
        let placement = config.placement.iter().filter(|(_, shard)| **shard != 0);
        let routes = config.routes.iter().map(|route| {
            if route.is_relay() {
                return json!(route);
            }
            json!([route.name(), route.vhost.as_deref().unwrap_or("/"), route.from, route.to, route.filter])
        });
        let engines = config.engines.iter().map(|(name, engine)| describe_engine(config, name, engine));
        let settings: [(&str, Vec<Value>); 8] = [
            ("shards", vec![json!(config.shards)]),
            ("placement", placement.map(|entry| json!(entry)).collect()),
            ("vhosts", config.vhosts.iter().map(|vhost| json!(vhost)).collect()),
            ("routes", routes.collect()),
            ("engines", engines.collect()),
            ("listeners", for_clients().map(describe_listener).collect()),
            ("auth.allow_anonymous", vec![json!(config.auth.allow_anonymous)]),
            ("auth.require_login", vec![json!(config.auth.require_login)]),
        ];
        let current = settings.into_iter().map(|(name, entries)| (name.to_owned(), digest(key, entries)));
        let listeners =
            for_clients().map(|plan| (plan.name.to_owned(), digest(key, vec![describe_listener(plan)])));
        let details = Details {
            node: config.cluster.node_name(),
            revision: 0,
            has_joined: false,
            listeners: listeners.into_iter().collect(),
            retention: Retention::new(config),
            allows_lower_retention: config.cluster.allow_lower_retention,
            is_exposed: for_clients().any(|listener| !listener.addr.ip().is_loopback()),
            has_login_rule: config.auth.allow_anonymous
                || config.auth.require_login
                || !config.auth.anonymous_read.is_empty(),
            has_logins: false,
            is_edge: config.cluster.edge,
        };
        Self { current: current.into_iter().collect(), details }.with_auth(key, auth)
    }

    /// Sets the digests of the settings that can be reloaded.
    pub(super) fn with_auth(mut self, key: &hmac::Key, auth: &AuthDigests) -> Self {
        for (name, value) in auth {
            self.current.insert((*name).to_owned(), digest(key, vec![json!(value)]));
        }
        self.details.revision += 1;
        // A running node goes on requiring a login after its last credential is removed.
        self.details.has_logins |= defines_logins(auth);
        self
    }

    /// Combines the digests of the `[auth]` settings.
    pub(super) fn auth_digest(&self) -> u64 {
        let settings = self.current.iter().filter(|(key, _)| key.starts_with("auth."));
        settings.fold(0, |all: u64, (_, digest)| all.rotate_left(1) ^ digest)
    }

    pub(super) fn has_joined(&self) -> bool {
        self.details.has_joined
    }

    pub(super) fn is_edge(&self) -> bool {
        self.details.is_edge
    }

    pub(super) fn mark_joined(&mut self) {
        self.details.has_joined = true;
    }

    /// Returns whether this is the fingerprint of the same node as `other`, after a reload.
    pub(super) fn replaces(&self, other: &Self) -> bool {
        self.details.node == other.details.node && self.details.revision > other.details.revision
    }

    pub(super) fn has_routes_of(&self, other: &Self) -> bool {
        self.current.get("routes") == other.current.get("routes")
    }

    /// Returns the keys of all settings that differ.
    pub(super) fn differences(&self, other: &Self) -> Vec<String> {
        let mut keys: Vec<String> = self.differing_digests(other).map(str::to_owned).collect();
        if other.is_edge() {
            keys.retain(|key| key != "routes");
        } else {
            let ours = &self.details;
            let theirs = &other.details;
            keys.extend(ours.retention.differences(&theirs.retention).map(|(key, ..)| key.to_owned()));
        }
        keys
    }

    /// Fails if `standby` would remove data that this node keeps.
    pub(super) fn check_retention_of(&self, standby: &Self) -> Result<(), String> {
        if standby.details.allows_lower_retention || standby.is_edge() {
            return Ok(());
        }
        standby.details.retention.check_covers(&self.details.retention)
    }

    /// Fails with the reason if this node, as an owner, must refuse the links of `standby`.
    pub(super) fn admit(&self, standby: &Self) -> Result<(), String> {
        let differ_in = |keys: &[&str]| format!("the nodes' configurations differ in {}", keys.join(", "));
        let keys: Vec<&str> = self.differing_digests(standby).collect();
        let ours = &self.details;
        let theirs = &standby.details;
        let mut fixed: Vec<String> =
            FIXED.into_iter().filter(|key| keys.contains(key)).map(str::to_owned).collect();
        // The owner would serve a forwarded client with another protocol, vhost or proof of identity.
        fixed.extend(differing(&ours.listeners, &theirs.listeners).map(|name| format!("listeners.{name}")));
        if !fixed.is_empty() {
            return Err(format!("{}; {} must be equal on all nodes", differ_in(&keys), fixed.join(", ")));
        }
        if let Err(reason) = ours.check_access(theirs) {
            return Err(if keys.is_empty() { reason } else { format!("{}; {reason}", differ_in(&keys)) });
        }
        // While a limit is raised, the nodes that still have the old one go on forwarding their clients. They
        // do not claim the shard.
        if theirs.has_joined { Ok(()) } else { self.check_retention_of(standby) }
    }

    fn differing_digests<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        differing(&self.current, &other.current)
    }
}

/// Returns the keys that have different digests. A key that only one node has is ignored.
fn differing<'a>(
    ours: &'a BTreeMap<String, u64>,
    theirs: &'a BTreeMap<String, u64>,
) -> impl Iterator<Item = &'a str> {
    let differs = |(key, digest): &(&String, &u64)| theirs.get(*key).is_some_and(|other| other != *digest);
    ours.iter().filter(differs).map(|(key, _)| key.as_str())
}

/// Omits the address and file paths, which differ from node to node.
fn describe_listener(listener: &ListenerPlan) -> Value {
    let tls = listener.tls.as_ref().map(|tls| (tls.client_authority_file.is_some(), tls.client_name));
    let mounts: Vec<_> = listener.mounts().iter().map(|http| http.mount.name).collect();
    let description = json!([listener.name, listener.kind_name, listener.vhost.as_str(), mounts, tls]);
    // Without the setting, the digest must equal that of release 0.1.4.
    match &listener.anonymous_user {
        Some(user) => json!([description, user, listener.ignores_wrong_credentials]),
        None => description,
    }
}

/// Returns a truncated HMAC of the entries, independent of their order.
fn digest(key: &hmac::Key, mut entries: Vec<Value>) -> u64 {
    entries.sort_by_cached_key(Value::to_string);
    let tag = hmac::sign(key, Value::Array(entries).to_string().as_bytes());
    tag.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}
