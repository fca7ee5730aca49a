//! `framegate routes`: lists, adds and deletes routes through the admin API.

use clap::{Args, Subcommand};
use framegate_broker::routes::{Endpoint, RouteSpec};
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, flag, path};
use super::api::{segment, with_query};
use super::output::Format::{Left, Right};
use super::output::{Columns, escape, items, table, text};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns = &[
    ("name", "name", Left),
    ("from", "from", Right),
    ("to", "to", Right),
    ("state", "state", Right),
    ("forwarded", "forwarded", Right),
    ("skipped", "skipped", Right),
    ("pending", "pending", Right),
];
const DETAILS: &Columns = &[
    ("filter", "filter", Left),
    ("from URL", "from_url", Left),
    ("from vhost", "from_vhost", Left),
    ("from key", "from_key", Left),
    ("to URL", "to_url", Left),
    ("to vhost", "to_vhost", Left),
    ("to key", "to_key", Left),
    ("error", "error", Left),
];

#[derive(Debug, Args)]
pub(crate) struct RoutesArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the routes with their counters (the default).
    List,
    /// Show a route with its filter and last error.
    Show {
        /// Name of the route.
        name: String,
    },
    /// Add a durable route, create its endpoints and print its name.
    Add {
        /// Source: topic:PATTERN, queue:NAME, jobs:NAME or exchange:NAME.
        from: Endpoint,
        /// Target: topic:NAME, queue:NAME, jobs:NAME or exchange:NAME.
        to: Endpoint,
        /// Name of the route [default: FROM->TO].
        #[arg(long)]
        name: Option<String>,
        /// Forward only the messages that match this CloudEvents SQL expression.
        #[arg(long, value_name = "SQL")]
        filter: Option<String>,
        #[command(flatten)]
        relay: Box<RelayArgs>,
    },
    /// Delete a route; its endpoints remain.
    Delete {
        /// Name of the route.
        name: String,
        /// Discard the topic events that the route has not forwarded yet.
        #[arg(long)]
        force: bool,
    },
}

// The options of a route that leaves its vhost or names an exchange.
#[derive(Debug, Args)]
struct RelayArgs {
    /// Remote broker of the source. The password may be in FRAMEGATE_REMOTE_PASSWORD instead.
    #[arg(long, value_name = "URL")]
    from_url: Option<String>,
    /// Remote broker of the target. The password may be in FRAMEGATE_REMOTE_PASSWORD instead.
    #[arg(long, value_name = "URL")]
    to_url: Option<String>,
    /// Vhost of the source [default: that of the route].
    #[arg(long, value_name = "VHOST")]
    from_vhost: Option<String>,
    /// Vhost of the target [default: that of the route].
    #[arg(long, value_name = "VHOST")]
    to_vhost: Option<String>,
    /// Binding key of a source exchange [default: #].
    #[arg(long, value_name = "KEY")]
    from_key: Option<String>,
    /// Routing key for a target exchange, or the name of a target queue [default: that of each message].
    #[arg(long, value_name = "KEY")]
    to_key: Option<String>,
    /// Hold at most N unconfirmed messages [default: 1000].
    #[arg(long, value_name = "N")]
    prefetch: Option<u16>,
    /// Stop once the source queue is empty.
    #[arg(long)]
    until_empty: bool,
}

/// Adds FRAMEGATE_REMOTE_PASSWORD to a URL that has a user but no password.
pub(super) fn with_password(url: &str) -> String {
    let has_only_user = |login: &str| login.split_once("://").is_some_and(|(_, user)| !user.contains(':'));
    match (url.rsplit_once('@'), std::env::var("FRAMEGATE_REMOTE_PASSWORD")) {
        (Some((login, address)), Ok(password)) if has_only_user(login) => {
            format!("{login}:{}@{address}", segment(&password))
        }
        _ => url.to_owned(),
    }
}

pub(super) fn routes(args: &RoutesArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    match &args.action {
        None | Some(Action::List) => admin.show(&admin.get("routes")?, format_list),
        Some(Action::Show { name }) => admin.describe(&["routes", name], &[COLUMNS, DETAILS]),
        Some(Action::Add { from, to, name, filter, relay }) => {
            let mut spec = RouteSpec::new(from.clone(), to.clone());
            (spec.name, spec.filter) = (name.clone(), filter.clone());
            (spec.from_vhost, spec.to_vhost) = (relay.from_vhost.clone(), relay.to_vhost.clone());
            (spec.from_key, spec.to_key) = (relay.from_key.clone(), relay.to_key.clone());
            (spec.prefetch, spec.until_empty) = (relay.prefetch, relay.until_empty);
            // A serialized route has no passwords, so the URLs are added afterwards.
            let mut body = json!(spec);
            for (key, url) in [("from_url", &relay.from_url), ("to_url", &relay.to_url)] {
                if let Some(url) = url {
                    body[key] = with_password(url).into();
                }
            }
            admin.report(&admin.post("routes", &body)?, escape(&spec.name()))
        }
        Some(Action::Delete { name, force }) => {
            let response = admin.delete(&with_query(&path(&["routes", name]), &[("force", flag(*force))]))?;
            admin.report(&response, format!("deleted route {name:?}"))
        }
    }
}

/// Formats the table, followed by the errors of blocked routes.
fn format_list(response: &Value) -> Vec<String> {
    let mut routes = items(&response["routes"]).to_vec();
    for route in &mut routes {
        for end in ["from", "to"] {
            let place = |key| route[format!("{end}_{key}")].as_str();
            let vhost = place("vhost").map(|vhost| format!("in {vhost}"));
            if let Some(place) = place("url").map(|url| format!("at {url}")).or(vhost) {
                route[end] = format!("{} {place}", route[end].as_str().unwrap_or_default()).into();
            }
        }
    }
    let error =
        |route: &Value| Some(format!("{}: {}", text(&route["name"]), escape(route["error"].as_str()?)));
    table(&routes, COLUMNS).into_iter().chain(routes.iter().filter_map(error)).collect()
}
