//! Splits a definitions file into changes of the user directory and the entries of each vhost.

use std::collections::BTreeMap;
use std::fmt::Display;

use framegate_broker::Name;
use framegate_broker::policy::Policy;
use framegate_management::identity::{Change, Directory, GUEST, Source};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::files::{self, origin};
use super::findings::Findings;
use super::{OMITTED, SCHEMAS, TOKENS, access, kinds, missing_secret, own_sections, retries};
use crate::management::fields::Fields;
use crate::management::limits::{MAX_CONNECTIONS, MAX_QUEUES, set_user_limit};
use crate::management::policies::{OPERATOR_POLICY, VHOST_LIMITS};
use crate::management::users::{
    ALL_VHOSTS, ANY_VHOST, OWN_HASH, ParseGrant, parse_permission, parse_topic_permission, parse_user,
};
use crate::management::vhosts::parse_vhost;

/// The kinds of entries that the report counts, in its order.
const COUNTED: [&str; 10] = [
    "vhosts",
    "users",
    "permissions",
    "topic_permissions",
    "policies",
    "operator_policies",
    "limits",
    "exchanges",
    "queues",
    "bindings",
];
/// Starts the names of the sections that only framegate has.
const OWN_PREFIX: &str = "framegate_";
const KNOWN_TAGS: [&str; 4] = ["administrator", "monitoring", "policymaker", "management"];

/// The entries that a vhost's shard checks and applies.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct VhostEntries {
    /// The default queue type, if the file sets one.
    pub(super) default_queue_type: Option<String>,
    /// The limit on queues, or -1 for none, if the file sets it.
    pub(super) max_queues: Option<i64>,
    pub(super) policies: Vec<Value>,
    pub(super) operator_policies: Vec<Value>,
    /// Whether existing policies are kept, and new ones are refused if they tie or the vhost has messages.
    #[serde(default)]
    pub(super) keep_policies: bool,
    /// Whether a queue, stream, exchange or shovel that exists with other settings is updated, or else is an error.
    /// RabbitMQ keeps it.
    #[serde(default)]
    pub(super) updates_existing: bool,
    pub(super) exchanges: Vec<Value>,
    pub(super) queues: Vec<Value>,
    pub(super) bindings: Vec<Value>,
    #[serde(default)]
    pub(super) shovels: Vec<Value>,
    #[serde(default)]
    pub(super) schemas: Vec<Value>,
    /// The other sections that RabbitMQ ignores, by name.
    #[serde(default)]
    pub(super) sections: BTreeMap<String, Vec<Value>>,
}

impl VhostEntries {
    pub(super) fn section(&self, name: &str) -> &[Value] {
        self.sections.get(name).map_or(&[], Vec::as_slice)
    }
}

/// A parsed definitions file.
pub(super) struct Document<'a> {
    directory: &'a Directory,
    /// The vhost that receives every entry, in the per-vhost form.
    target: Option<&'a str>,
    /// The secrets of the stored tokens.
    digests: BTreeMap<&'a str, &'a str>,
    /// The permissions for every vhost that were read, by user and exchange. An export repeats them for each vhost.
    everywhere: BTreeMap<(String, Option<String>), Value>,
    pub(super) changes: Vec<Change>,
    pub(super) vhosts: BTreeMap<String, VhostEntries>,
    pub(super) counts: Map<String, Value>,
    pub(super) findings: Findings,
}

type ReadEntry<'a> = fn(&mut Document<'a>, Fields<'_>) -> Result<(), String>;

impl<'a> Document<'a> {
    pub(super) fn parse(file: &Value, target: Option<&'a str>, directory: &'a Directory) -> Self {
        let mut document = Self {
            directory,
            target,
            digests: directory.stored_tokens().map(|(token, digest)| (token.name.as_str(), digest)).collect(),
            everywhere: BTreeMap::new(),
            changes: Vec::new(),
            vhosts: target.map(|vhost| (vhost.to_owned(), VhostEntries::default())).into_iter().collect(),
            counts: COUNTED.into_iter().map(|kind| (kind.to_owned(), 0.into())).collect(),
            findings: Findings::default(),
        };
        // The flag marks the sections that belong to the whole server.
        let sections: [(&str, bool, ReadEntry<'a>); 12] = [
            ("vhosts", true, Self::read_vhost),
            ("users", true, Self::read_user),
            ("permissions", true, |document, entry| document.read_grant(entry, parse_permission)),
            ("topic_permissions", true, |document, entry| document.read_grant(entry, parse_topic_permission)),
            (TOKENS, true, Self::read_token),
            ("global_parameters", true, Self::read_global_parameter),
            ("parameters", false, Self::read_parameter),
            ("policies", false, |document, entry| document.add(entry, |vhost| &mut vhost.policies)),
            ("exchanges", false, |document, entry| document.add(entry, |vhost| &mut vhost.exchanges)),
            ("queues", false, |document, entry| document.add(entry, |vhost| &mut vhost.queues)),
            ("bindings", false, |document, entry| document.add(entry, |vhost| &mut vhost.bindings)),
            (SCHEMAS, false, |document, entry| document.add(entry, |vhost| &mut vhost.schemas)),
        ];
        let file = Fields(file);
        let sections = sections.into_iter().map(|(name, is_global, read)| (name, is_global, Some(read)));
        for (name, is_global, read) in sections.chain(own_sections().map(|name| (name, false, None))) {
            match file.get(name).map(Value::as_array) {
                None => {}
                Some(None) => {
                    document.findings.errors.push(format_args!("invalid {name}: expected an array"));
                }
                Some(Some(entries)) if entries.is_empty() => {}
                Some(Some(_)) if is_global && target.is_some() => {
                    document
                        .warn(format_args!("{name}: skipped, because the import is limited to one vhost"));
                }
                Some(Some(entries)) => document.read_section(name, entries, read),
            }
        }
        if retries::implies_default_limit(file.0) {
            document.vhosts.values_mut().for_each(|vhost| retries::add_default_limit(&mut vhost.queues));
        }
        for (name, value) in file.members().filter(|(name, _)| files::sections().all(|known| known != *name))
        {
            if name.starts_with(OWN_PREFIX) {
                document.findings.errors.push(format_args!("{name:.80}: the section is unknown"));
            } else if value.as_array().is_some_and(|entries| !entries.is_empty()) {
                document.warn(format_args!("{name:.80}: skipped, because the section is unknown"));
            }
        }
        if let Some(vhost) = target.filter(|_| file.get("metadata").is_some()) {
            let result = document.put_vhost(vhost, file);
            result.unwrap_or_else(|error| document.findings.errors.push(format_args!("metadata: {error}")));
        }
        document
    }

    fn read_section(&mut self, name: &str, entries: &[Value], read: Option<ReadEntry<'a>>) {
        // The report of a file without such a section, such as one of RabbitMQ, does not mention it.
        let kind = name.strip_prefix(OWN_PREFIX).unwrap_or(name);
        if kind != name {
            self.counts.entry(kind).or_insert(Value::from(0));
        }
        for (index, entry) in entries.iter().enumerate() {
            let entry = &*super::dialect::normalize(entry);
            let result = match read {
                _ if !entry.is_object() => Err("expected an object".into()),
                Some(read) => read(self, Fields(entry)),
                None => self.read_own(name, Fields(entry)),
            };
            result.unwrap_or_else(|error| match origin(entry) {
                Some(origin) => self.findings.errors.push(format_args!("{origin}: {error}")),
                None => self.findings.errors.push(format_args!("{name}[{index}]: {error}")),
            });
            self.count(kind);
        }
    }

    fn count(&mut self, kind: &str) {
        if let Some(count) = self.counts.get_mut(kind) {
            *count = (count.as_u64().unwrap_or(0) + 1).into();
        }
    }

    fn warn(&mut self, message: impl Display) {
        self.findings.warnings.push(message);
    }

    /// Returns the name and the entries of the vhost that `entry` belongs to.
    fn vhost_of(&mut self, entry: Fields<'_>) -> Result<(String, &mut VhostEntries), String> {
        let name = match self.target {
            Some(target) => target,
            None => entry.required_text("vhost")?,
        };
        self.check_vhost(name)?;
        Ok((name.to_owned(), self.vhosts.entry(name.to_owned()).or_default()))
    }

    fn check_vhost(&self, name: &str) -> Result<(), String> {
        if !self.vhosts.contains_key(name) && self.directory.vhost(name).is_none() {
            // The file may well define a vhost with an invalid name.
            Name::declared(name).map_err(|error| format!("invalid vhost: {error}"))?;
            return Err(format!("vhost '{name:.255}' does not exist, and the file does not define it"));
        }
        Ok(())
    }

    fn add(
        &mut self,
        entry: Fields<'_>,
        list: fn(&mut VhostEntries) -> &mut Vec<Value>,
    ) -> Result<(), String> {
        list(self.vhost_of(entry)?.1).push(entry.0.clone());
        Ok(())
    }

    fn read_own(&mut self, section: &str, entry: Fields<'_>) -> Result<(), String> {
        if section == kinds::ROUTES.name {
            for other in [entry.text("from_vhost")?, entry.text("to_vhost")?].into_iter().flatten() {
                self.check_vhost(other)?;
            }
        }
        self.vhost_of(entry)?.1.sections.entry(section.to_owned()).or_default().push(entry.0.clone());
        Ok(())
    }

    fn read_token(&mut self, entry: Fields<'_>) -> Result<(), String> {
        self.changes.extend(access::parse_token(entry.0, &self.digests)?);
        Ok(())
    }

    fn read_vhost(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let name = Name::declared(entry.required_text("name")?).map_err(|error| error.to_string())?;
        self.put_vhost(&name, entry)?;
        // Some exports list the limits here too, possibly as an array. `parameters` repeats them.
        if entry.get("limits").is_some_and(Value::is_object) {
            self.read_vhost_limits(&name, entry.object("limits")?)?;
        }
        Ok(())
    }

    fn put_vhost(&mut self, name: &str, entry: Fields<'_>) -> Result<(), String> {
        let entries = self.vhosts.entry(name.to_owned()).or_default();
        let change = parse_vhost(name, entry)?;
        if let Change::PutVhost { default_queue_type, .. } = &change {
            entries.default_queue_type.clone_from(default_queue_type);
        }
        self.changes.push(change);
        if entry.object("metadata")?.flag("protected_from_deletion")? == Some(true) {
            self.warn(format_args!("vhost '{name}': protected_from_deletion is not enforced"));
        }
        Ok(())
    }

    fn is_configured(&self, user: &str) -> bool {
        self.directory.user(user).is_some_and(|user| user.source == Source::Config)
    }

    fn read_user(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let name = entry.required_text("name")?;
        if self.is_configured(name) {
            self.warn(format_args!("user '{name}': skipped, because the configuration file defines it"));
            return Ok(());
        }
        let has_password = self.directory.user(name).is_some_and(|user| user.password.is_some());
        let is_given = |key| entry.get(key).is_some_and(|secret| secret != "");
        if entry.secret(OWN_HASH)? == Some(OMITTED)
            && !(has_password || is_given("password") || is_given("password_hash"))
        {
            return Err(format!("user '{name:.255}': {}", missing_secret("the password")));
        }
        self.changes.extend(parse_user(name, entry)?);
        if entry.get(ALL_VHOSTS).is_some() {
            self.grant_everywhere(name, entry.object(ALL_VHOSTS)?, parse_permission)?;
        }
        if name == GUEST {
            self.warn(format_args!("user '{GUEST}': can log in from loopback addresses only"));
        }
        for tag in entry.tags("tags")?.iter().flatten().filter(|tag| !KNOWN_TAGS.contains(&tag.as_str())) {
            self.warn(format_args!("user '{name:.255}': the tag '{tag:.80}' has no effect"));
        }
        let limits = entry.object("limits")?;
        for (limit, _) in limits.members() {
            match set_user_limit(name, limit, limits.limit(limit)?.flatten()) {
                Some(change) => self.changes.push(change),
                None => {
                    self.warn(format_args!("user '{name:.255}': the limit '{limit:.80}' is not enforced"));
                }
            }
        }
        Ok(())
    }

    fn read_grant(&mut self, entry: Fields<'_>, parse: ParseGrant) -> Result<(), String> {
        let user = entry.required_text("user")?;
        let (vhost, _) = self.vhost_of(entry)?;
        let change = parse(user, &vhost, entry)?;
        if !self.is_configured(user) && entry.flag(ALL_VHOSTS)? == Some(true) {
            self.grant_everywhere(user, entry, parse)?;
        } else if self.is_configured(user) {
            let reason = "because the configuration file defines the user";
            self.warn(format_args!("permission of user '{user}' in vhost '{vhost}': skipped, {reason}"));
        } else {
            self.changes.push(change);
        }
        Ok(())
    }

    fn grant_everywhere(&mut self, user: &str, entry: Fields<'_>, parse: ParseGrant) -> Result<(), String> {
        let mut change = parse(user, "", entry)?;
        let exchange = match &mut change {
            Change::PutPermission { permission, .. } => {
                ANY_VHOST.clone_into(&mut permission.vhost);
                None
            }
            Change::PutTopicPermission { permission, .. } => {
                ANY_VHOST.clone_into(&mut permission.vhost);
                Some(permission.exchange.clone())
            }
            _ => None,
        };
        let grant = serde_json::json!(change);
        match self.everywhere.insert((user.to_owned(), exchange), grant.clone()) {
            None => self.changes.push(change),
            Some(earlier) if earlier == grant => {}
            Some(_) => {
                return Err(format!(
                    "it differs from another entry of user '{user:.255}' with {ALL_VHOSTS}; remove that member to \
                     set the permission of one vhost"
                ));
            }
        }
        Ok(())
    }

    fn read_global_parameter(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let is_empty = entry.object("value").is_ok_and(|value| value.members().next().is_none());
        match entry.required_text("name")? {
            "cluster_name" => {
                self.changes.push(Change::SetClusterName { name: entry.required_text("value")?.to_owned() });
            }
            // RabbitMQ writes these into every export, and does not import the first one either.
            "internal_cluster_id" => {}
            "cluster_tags" if is_empty => {}
            name => self
                .warn(format_args!("global parameter '{name:.255}': skipped, because it is not supported")),
        }
        Ok(())
    }

    fn read_parameter(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let component = entry.required_text("component")?;
        let name = entry.required_text("name")?;
        let (vhost, entries) = self.vhost_of(entry)?;
        match component {
            OPERATOR_POLICY => {
                let mut policy = entry.object("value")?.0.as_object().cloned().unwrap_or_default();
                policy.insert("name".to_owned(), name.into());
                for mark in Policy::MARKS {
                    policy.extend(entry.get(mark).map(|value| (mark.to_owned(), value.clone())));
                }
                entries.operator_policies.push(policy.into());
                self.count("operator_policies");
            }
            super::shovels::COMPONENT => entries.shovels.push(entry.0.clone()),
            VHOST_LIMITS => {
                self.read_vhost_limits(&vhost, entry.object("value")?)?;
                self.count("limits");
            }
            // The value is not quoted, because those of federation upstreams contain passwords.
            _ => self.warn(format_args!(
                "parameter '{name:.255}' in vhost '{vhost}': skipped, because {component:.80} is not \
                 supported"
            )),
        }
        Ok(())
    }

    fn read_vhost_limits(&mut self, vhost: &str, limits: Fields<'_>) -> Result<(), String> {
        for (limit, _) in limits.members() {
            let max = limits.limit(limit)?.flatten();
            match limit {
                MAX_CONNECTIONS => {
                    self.changes.push(Change::SetVhostMaxConnections { vhost: vhost.to_owned(), max });
                }
                MAX_QUEUES => {
                    self.vhosts.entry(vhost.to_owned()).or_default().max_queues =
                        Some(max.map_or(-1, i64::from));
                }
                _ => self.warn(format_args!("vhost '{vhost}': the limit '{limit:.80}' is not enforced")),
            }
        }
        Ok(())
    }
}
