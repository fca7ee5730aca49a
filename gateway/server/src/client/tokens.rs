//! `framegate tokens`: bearer tokens that are stored in the broker.

use clap::{Args, Subcommand};
use framegate_management::TokenEntry;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Target;
use super::admin::{Admin, flag, path, without_nulls};
use super::api::with_query;
use super::input::parse_ms;
use super::output::Format::{Left, Time};
use super::output::{Columns, escape};
use super::permissions::{InitialAccess, check_scopes, scope_list};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<TokenEntry> = &[
    ("name", |token| json!(token.name), Left),
    ("tags", |token| json!(token.tags), Left),
    ("created", |token| json!(token.created_at_ms), Time),
    ("expires", |token| json!(token.expires_at_ms), Time),
    ("source", |token| json!(token.source), Left),
    ("scopes", |token| scope_list(&token.scopes), Left),
];
const DETAILS: &Columns<TokenEntry> = &[
    ("permissions", |token| json!(token.permissions), Left),
    ("topic permissions", |token| json!(token.topic_permissions), Left),
];

#[derive(Debug, Args)]
pub(crate) struct TokensArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the tokens, without their secrets (the default).
    List,
    /// Show a token with its scopes or permissions, but without its secret.
    Show {
        /// Name of the token.
        name: String,
    },
    /// Create a token and print its secret, which cannot be shown again.
    #[command(visible_alias = "add")]
    Create {
        /// Name of the token.
        name: String,
        /// Let the token expire after this long, such as 90d [default: never].
        #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
        expires: Option<u64>,
        #[command(flatten)]
        access: InitialAccess,
    },
    /// Replace a token's secret and print the new one. The token keeps its permissions and sessions.
    Rotate {
        /// Name of the token.
        name: String,
        /// Let the token expire after this long, such as 90d [default: keep its expiry].
        #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
        expires: Option<u64>,
    },
    /// Replace a token's scopes. The token keeps its secret.
    SetScopes {
        /// Name of the token.
        name: String,
        /// Scopes such as 'read:topic:orders.#'; none removes all.
        #[arg(value_name = "SCOPE")]
        scopes: Vec<String>,
    },
    /// Delete a token with its MQTT sessions and A2A tasks, and close its connections.
    Delete {
        /// Name of the token.
        name: String,
        /// Also delete its webhooks and agents, which otherwise stay disabled.
        #[arg(long)]
        purge: bool,
    },
}

pub(super) fn tokens(args: &TokensArgs) -> Result<Exit, FatalError> {
    let admin = Admin::new(&args.target)?;
    match &args.action {
        None | Some(Action::List) => admin.list("tokens", COLUMNS),
        Some(Action::Show { name }) => admin.describe_row("token", name, &[COLUMNS, DETAILS]),
        Some(Action::Create { name, expires, access }) => {
            if access.is_empty() {
                return Err(FatalError::usage(
                    "the token would grant nothing; pass --scope, --tag, --all, --configure, --write or --read",
                ));
            }
            let mut body = access.to_json()?;
            body["name"] = json!(name);
            body["expires_in_ms"] = json!(expires);
            let response = admin.post("tokens", &without_nulls(body))?;
            admin.show(&response, format_secret)
        }
        Some(Action::Rotate { name, expires }) => {
            let body = without_nulls(json!({ "expires_in_ms": expires }));
            let response = admin.post(&path(&["tokens", name, "rotate"]), &body)?;
            admin.show(&response, format_secret)
        }
        Some(Action::SetScopes { name, scopes }) => {
            check_scopes(scopes)?;
            let response = admin.put(&path(&["tokens", name, "scopes"]), &json!({ "scopes": scopes }))?;
            let change = if scopes.is_empty() { "removed all" } else { "changed the" };
            admin.report(&response, format!("{change} scopes of token {name:?}"))
        }
        Some(Action::Delete { name, purge }) => {
            let token = with_query(&path(&["tokens", name]), &[("purge", flag(*purge))]);
            admin.report(&admin.delete(&token)?, format!("deleted token {name:?}"))
        }
    }
}

/// The secret of a new or rotated token.
#[derive(Default, Serialize, Deserialize)]
struct Secret {
    token: String,
}

fn format_secret(secret: &Secret) -> Vec<String> {
    vec![escape(&secret.token)]
}
