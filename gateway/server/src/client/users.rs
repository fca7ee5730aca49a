//! `framegate users` and `whoami`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use framegate_management::UserEntry;
use framegate_management::internal::TAGS;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::admin::{Admin, flag, path};
use super::api::with_query;
use super::input::parse_limit;
use super::output::Format::Left;
use super::output::{Columns, details};
use super::permissions::{InitialAccess, check_scopes, lowercase, scope_list};
use super::{Target, password};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<UserEntry> = &[
    ("name", |user| json!(user.name), Left),
    ("tags", |user| json!(user.tags), Left),
    ("password", |user| json!(user.has_password), Left),
    ("source", |user| json!(user.source), Left),
    ("scopes", |user| scope_list(&user.scopes), Left),
];
const DETAILS: &Columns<UserEntry> = &[
    ("maximum connections", |user| json!(user.connections_max), Left),
    ("maximum channels", |user| json!(user.channels_max), Left),
    ("topic rules", |user| json!(user.topic_rules), Left),
];
const IDENTITY: &Columns<Identity> =
    &[("name", |user| json!(user.name), Left), ("tags", |user| json!(user.tags), Left)];

/// The user that the credentials authenticate as.
#[derive(Default, Serialize, Deserialize)]
struct Identity {
    name: String,
    tags: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UsersArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the users (the default).
    List,
    /// Show a user with its tags, scopes, limits and topic rules.
    Show {
        /// Name of the user.
        name: String,
    },
    /// Add a user, with optional tags, and scopes or permissions.
    Add {
        #[command(flatten)]
        user: NewPassword,
        #[command(flatten)]
        access: InitialAccess,
        /// Set no password; the user logs in with a client certificate.
        #[arg(long, conflicts_with = "new_password_file")]
        no_password: bool,
        /// Give the user these topic rules in place of permissions. With none, only auth.topic_rules applies.
        #[arg(long, value_name = "RULE", num_args = 0.., conflicts_with_all = ["scopes", "all", "configure", "write", "read", "vhost"])]
        topic_rules: Option<Vec<String>>,
    },
    /// Change the password of a user.
    SetPassword(NewPassword),
    /// Replace the tags of a user.
    SetTags {
        /// Name of the user.
        name: String,
        /// The new tags; none removes all.
        #[arg(value_parser = TAGS, ignore_case = true)]
        tags: Vec<String>,
    },
    /// Replace the scopes of a user.
    SetScopes {
        /// Name of the user.
        name: String,
        /// Scopes such as 'read:topic:orders.#'; none removes all.
        #[arg(value_name = "SCOPE")]
        scopes: Vec<String>,
    },
    /// Replace the topic rules of a user.
    SetTopicRules {
        /// Name of the user.
        name: String,
        /// Rules such as 'read cmnd.plug7.#'. With none, only auth.topic_rules applies.
        rules: Vec<String>,
        /// Remove the user's rules, and stop applying the shared ones.
        #[arg(long, conflicts_with = "rules")]
        clear: bool,
    },
    /// Limit the number of connections of a user.
    SetMaxConnections {
        /// Name of the user.
        name: String,
        /// The limit, or `none` to lift it.
        #[arg(value_name = "N", value_parser = parse_limit)]
        max: Value,
    },
    /// Delete a user with its MQTT sessions and A2A tasks, and close its connections.
    Delete {
        /// Name of the user.
        name: String,
        /// Also delete its webhooks and agents, which otherwise stay disabled.
        #[arg(long)]
        purge: bool,
    },
}

#[derive(Debug, Args)]
struct NewPassword {
    /// Name of the user.
    name: String,
    /// Read the new password from the first line of this file [default: a prompt, or standard input].
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

pub(super) fn users(args: &UsersArgs) -> Result<Exit, FatalError> {
    let admin = Admin::new(&args.target)?;
    // PUT both creates and updates, so each action first checks that it will do what its name says.
    match &args.action {
        None | Some(Action::List) => admin.list("users", COLUMNS),
        Some(Action::Show { name }) => admin.describe(&["users", name], &[COLUMNS, DETAILS]),
        Some(Action::Add {
            user: NewPassword { name, new_password_file },
            access,
            no_password,
            topic_rules,
        }) => {
            let user = path(&["users", name]);
            if admin.find(&user)?.is_some() {
                return Err(FatalError::failed(format!(
                    "user {name:?} already exists; use `users set-password` or `users set-tags`"
                )));
            }
            let mut body = access.to_json()?;
            if !no_password {
                body["password"] = password::read_new(new_password_file.as_deref())?.into();
            }
            if let Some(rules) = topic_rules {
                body["topic_rules"] = json!(rules);
            }
            let response = admin.put(&user, &body)?;
            if access.is_empty() && topic_rules.is_none() {
                crate::terminal::warn(format!(
                    "user {name:?} cannot connect until you grant access with `framegate users set-scopes` or \
                     `framegate permissions set`, or apply auth.topic_rules with `framegate users set-topic-rules`"
                ));
            }
            admin.report(&response, format!("added user {name:?}"))
        }
        Some(Action::SetPassword(NewPassword { name, new_password_file })) => {
            let user = path(&["users", name]);
            admin.get(&user)?;
            let body = json!({ "password": password::read_new(new_password_file.as_deref())? });
            admin.report(&admin.put(&user, &body)?, format!("changed the password of user {name:?}"))
        }
        Some(Action::SetTags { name, tags }) => {
            let user = path(&["users", name]);
            admin.get(&user)?;
            let response = admin.put(&user, &json!({ "tags": lowercase(tags) }))?;
            admin.report(&response, format!("changed the tags of user {name:?}"))
        }
        Some(Action::SetScopes { name, scopes }) => {
            check_scopes(scopes)?;
            let user = path(&["users", name]);
            admin.get(&user)?;
            let response = admin.put(&user, &json!({ "scopes": scopes }))?;
            let change = if scopes.is_empty() { "removed all" } else { "changed the" };
            admin.report(&response, format!("{change} scopes of user {name:?}"))
        }
        Some(Action::SetTopicRules { name, rules, clear }) => {
            let user = path(&["users", name]);
            admin.get(&user)?;
            let response = admin.put(&user, &json!({ "topic_rules": (!clear).then_some(rules) }))?;
            admin.report(&response, format!("changed the topic rules of user {name:?}"))
        }
        Some(Action::SetMaxConnections { name, max }) => {
            let user = path(&["users", name]);
            admin.get(&user)?;
            let response = admin.put(&user, &json!({ "connections_max": max }))?;
            admin.report(&response, format!("changed the connection limit of user {name:?}"))
        }
        Some(Action::Delete { name, purge }) => {
            let user = with_query(&path(&["users", name]), &[("purge", flag(*purge))]);
            admin.report(&admin.delete(&user)?, format!("deleted user {name:?}"))
        }
    }
}

pub(super) fn whoami(target: &Target) -> Result<Exit, FatalError> {
    let admin = Admin::new(target)?;
    admin.show(&admin.get("whoami")?, |user: &Identity| details(user, IDENTITY))
}
