//! `framegate permissions` and `topic-permissions`.

use clap::{ArgGroup, Args, Subcommand};
use framegate_management::internal::{TAGS, check_selected_vhost, vhost_of_scope};
use framegate_management::{PermissionEntry, TopicPermissionEntry, UserEntry};
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, path};
use super::api::with_query;
use super::output::Format::{Left, Pattern};
use super::output::{Columns, print_lines, table};
use super::reply::{decode_all, rows};
use super::target::selected_vhost;
use crate::exit::{Exit, FatalError};

const PERMISSIONS: &Columns<PermissionEntry> = &[
    ("user", |entry| json!(entry.user), Left),
    ("vhost", |entry| json!(entry.vhost), Left),
    ("configure", |entry| json!(entry.configure), Pattern),
    ("write", |entry| json!(entry.write), Pattern),
    ("read", |entry| json!(entry.read), Pattern),
];
const SCOPES: &Columns<UserEntry> =
    &[("user", |user| json!(user.name), Left), ("scopes", |user| scope_list(&user.scopes), Left)];
const TOPIC_RULES: &Columns<UserEntry> =
    &[("user", |user| json!(user.name), Left), ("topic rules", |user| json!(user.topic_rules), Left)];
const TOPIC_PERMISSIONS: &Columns<TopicPermissionEntry> = &[
    ("user", |entry| json!(entry.user), Left),
    ("vhost", |entry| json!(entry.vhost), Left),
    ("exchange", |entry| json!(entry.exchange), Left),
    ("write", |entry| json!(entry.write), Pattern),
    ("read", |entry| json!(entry.read), Pattern),
];

#[derive(Debug, Args)]
pub(crate) struct PermissionsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the permissions, in all vhosts unless one is selected (the default).
    #[command(visible_alias = "show")]
    List {
        /// List only those of this user.
        user: Option<String>,
    },
    /// Replace the permissions of a user in a vhost. An omitted pattern allows nothing.
    #[command(visible_alias = "add")]
    #[command(mut_group("Grants", |group| group.required(true)))]
    Set {
        /// Name of the user.
        user: String,
        #[command(flatten)]
        grants: Grants,
    },
    /// Revoke a user's access to a vhost.
    #[command(visible_alias = "delete")]
    Clear {
        /// Name of the user.
        user: String,
    },
}

// The patterns of a user or token in one vhost.
#[derive(Debug, Default, PartialEq, Args)]
struct Grants {
    /// Allow everything in the vhost.
    #[arg(long, conflicts_with_all = ["configure", "write", "read"])]
    all: bool,
    /// Regular expression of the whole names to declare and delete, such as 'app\..*'.
    #[arg(long, value_name = "PATTERN")]
    configure: Option<String>,
    /// Regular expression of the whole names to publish to.
    #[arg(long, value_name = "PATTERN")]
    write: Option<String>,
    /// Regular expression of the whole names to consume from.
    #[arg(long, value_name = "PATTERN")]
    read: Option<String>,
}

impl Grants {
    fn to_json(&self) -> Value {
        let omitted = if self.all { ".*" } else { "" };
        let [configure, write, read] =
            [&self.configure, &self.write, &self.read].map(|pattern| pattern.as_deref().unwrap_or(omitted));
        json!({ "configure": configure, "write": write, "read": read })
    }
}

// The tags, and the scopes or permissions, with which a user or token is created.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("access").multiple(true).args(["tags", "all", "configure", "write", "read"])))]
pub(super) struct InitialAccess {
    /// Role in the management APIs. May be repeated.
    #[arg(long = "tag", value_name = "TAG", value_parser = TAGS, ignore_case = true)]
    tags: Vec<String>,
    /// What the login may do, such as 'read:topic:orders.#'. Append @VHOST for another vhost than /. May be repeated.
    #[arg(long = "scope", value_name = "SCOPE", conflicts_with_all = ["all", "configure", "write", "read", "vhost"])]
    scopes: Vec<String>,
    #[command(flatten)]
    grants: Grants,
    /// Vhost to grant access to, or `*` for all [default with a pattern: FRAMEGATE_VHOST, or /].
    #[arg(long, requires = "access")]
    vhost: Option<String>,
}

impl InitialAccess {
    pub(super) fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.scopes.is_empty() && self.grants == Grants::default()
    }

    pub(super) fn to_json(&self) -> Result<Value, FatalError> {
        check_scopes(&self.scopes)?;
        let permission = (self.vhost.is_some() || self.grants != Grants::default()).then(|| {
            let mut permission = self.grants.to_json();
            permission["vhost"] = selected_vhost(self.vhost.as_deref()).as_deref().unwrap_or("/").into();
            permission
        });
        let mut access = json!({ "tags": lowercase(&self.tags), "permissions": permission.as_slice() });
        // During a rolling update, a node of release 0.1.4 refuses this member.
        if !self.scopes.is_empty() {
            access["scopes"] = json!(self.scopes);
        }
        Ok(access)
    }
}

/// Refuses scopes that would silently miss the vhost of `FRAMEGATE_VHOST`.
pub(super) fn check_scopes(scopes: &[String]) -> Result<(), FatalError> {
    let Some(vhost) = selected_vhost(None) else { return Ok(()) };
    check_selected_vhost(scopes, &[], &vhost).map_err(FatalError::usage)
}

/// Separates scopes with spaces, as `--scope` accepts them.
pub(super) fn scope_list(scopes: &[String]) -> Value {
    json!((!scopes.is_empty()).then(|| scopes.join(" ")))
}

pub(super) fn lowercase(tags: &[String]) -> Vec<String> {
    tags.iter().map(|tag| tag.to_ascii_lowercase()).collect()
}

#[derive(Debug, Args)]
pub(crate) struct TopicPermissionsArgs {
    #[command(subcommand)]
    action: Option<TopicAction>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum TopicAction {
    /// List the topic permissions, in all vhosts unless one is selected (the default).
    #[command(visible_alias = "show")]
    List {
        /// List only those of this user.
        user: Option<String>,
    },
    /// Restrict the keys that a user may use with a topic exchange.
    #[command(visible_alias = "add")]
    Set {
        /// Name of the user.
        user: String,
        /// Name of the exchange, such as amq.topic.
        exchange: String,
        /// Regular expression of the whole routing keys to publish with; "" allows none.
        #[arg(long, value_name = "PATTERN")]
        write: String,
        /// Regular expression of the whole binding keys to bind with; "" allows none.
        #[arg(long, value_name = "PATTERN")]
        read: String,
    },
    /// Lift the restriction of a user on an exchange.
    #[command(visible_alias = "delete")]
    Clear {
        /// Name of the user.
        user: String,
        /// Name of the exchange.
        exchange: String,
    },
}

pub(super) fn permissions(args: &PermissionsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let list = |user: Option<&str>| {
        admin.list(&with_query("permissions", &[("user", user)]), PERMISSIONS)?;
        list_other_access(&admin, &args.target, user)
    };
    match &args.action {
        None => list(None),
        Some(Action::List { user }) => list(user.as_deref()),
        Some(Action::Set { user, grants }) => {
            let response = admin.put(&path(&["users", user, "permissions"]), &grants.to_json())?;
            admin.show(&response, |row: &PermissionEntry| table(std::slice::from_ref(row), PERMISSIONS))
        }
        Some(Action::Clear { user }) => {
            let response = admin.delete(&path(&["users", user, "permissions"]))?;
            admin.report(&response, format!("cleared the permissions of user {user:?}"))
        }
    }
}

/// Prints the users who have scopes or topic rules in place of permissions, and would otherwise appear to have no access.
fn list_other_access(admin: &Admin, target: &VhostTarget, name: Option<&str>) -> Result<Exit, FatalError> {
    if target.server.json {
        return Ok(Exit::Success);
    }
    let selected = selected_vhost(target.vhost.as_deref());
    let is_selected = |vhost: &str| selected.as_deref().is_none_or(|selected| selected == vhost);
    let mut with_scopes = Vec::new();
    let mut with_rules = Vec::new();
    let users: Vec<UserEntry> = decode_all(rows(&admin.get("users")?))?;
    for mut user in users.into_iter().filter(|user| name.is_none_or(|name| user.name == name)) {
        user.scopes.retain(|scope| vhost_of_scope(&user.name, scope).is_none_or(|vhost| is_selected(&vhost)));
        if !user.scopes.is_empty() {
            with_scopes.push(user);
        } else if !user.topic_rules.is_empty() && is_selected("/") {
            with_rules.push(user);
        }
    }
    let tables =
        [(with_scopes, SCOPES), (with_rules, TOPIC_RULES)].into_iter().filter(|(users, _)| !users.is_empty());
    print_lines(
        tables.flat_map(|(users, columns)| std::iter::once(String::new()).chain(table(&users, columns))),
    )
}

pub(super) fn topic_permissions(args: &TopicPermissionsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let list = |user| admin.list(&with_query("topic-permissions", &[("user", user)]), TOPIC_PERMISSIONS);
    match &args.action {
        None => list(None),
        Some(TopicAction::List { user }) => list(user.as_deref()),
        Some(TopicAction::Set { user, exchange, write, read }) => {
            let body = json!({ "write": write, "read": read });
            let response = admin.put(&path(&["users", user, "topic-permissions", exchange]), &body)?;
            admin.show(&response, |row: &TopicPermissionEntry| {
                table(std::slice::from_ref(row), TOPIC_PERMISSIONS)
            })
        }
        Some(TopicAction::Clear { user, exchange }) => {
            let response = admin.delete(&path(&["users", user, "topic-permissions", exchange]))?;
            admin.report(&response, format!("cleared the topic permissions of user {user:?} on {exchange:?}"))
        }
    }
}
