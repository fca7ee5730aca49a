//! `framegate routes`: lists, adds and deletes routes through the admin API.

use clap::{Args, Subcommand};
use framegate_broker::routes::{Endpoint, RouteSpec};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::VhostTarget;
use super::admin::{Admin, flag, path};
use super::api::{segment, with_query};
use super::output::Format::{Left, Right};
use super::output::{Columns, escape, table, text};
use super::reply::{decode_all, rows};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<Route> = &[
    ("name", |route| json!(route.name), Left),
    ("from", |route| json!(route.from), Right),
    ("to", |route| json!(route.to), Right),
    ("state", |route| json!(route.state), Right),
    ("forwarded", |route| json!(route.forwarded), Right),
    ("skipped", |route| json!(route.skipped), Right),
    ("pending", |route| json!(route.pending), Right),
];
const DETAILS: &Columns<Route> = &[
    ("filter", |route| json!(route.filter), Left),
    ("from URL", |route| json!(route.from_url), Left),
    ("from vhost", |route| json!(route.from_vhost), Left),
    ("from key", |route| json!(route.from_key), Left),
    ("to URL", |route| json!(route.to_url), Left),
    ("to vhost", |route| json!(route.to_vhost), Left),
    ("to key", |route| json!(route.to_key), Left),
    ("error", |route| json!(route.error), Left),
];

/// A route with its state and counters.
#[derive(Default, Serialize, Deserialize)]
struct Route {
    name: Option<String>,
    from: String,
    to: String,
    state: String,
    forwarded: u64,
    skipped: u64,
    pending: u64,
    filter: Option<String>,
    from_url: Option<String>,
    from_vhost: Option<String>,
    from_key: Option<String>,
    to_url: Option<String>,
    to_vhost: Option<String>,
    to_key: Option<String>,
    error: Option<String>,
}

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
    /// Hold at most N unconfirmed messages [default: 1000, or 100 for an MQTT bridge].
    #[arg(long, value_name = "N")]
    prefetch: Option<u16>,
    /// Stop once the source queue is empty. Only for a relay.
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
        None | Some(Action::List) => {
            let response = admin.get("routes")?;
            admin.print(&response, || Ok(format_list(decode_all(rows(&response))?)))
        }
        Some(Action::Show { name }) => admin.describe(&["routes", name], &[COLUMNS, DETAILS]),
        Some(Action::Add { from, to, name, filter, relay }) => {
            let mut spec = RouteSpec::new(from.clone(), to.clone());
            spec.name = name.clone();
            spec.filter = filter.clone();
            spec.from_vhost = relay.from_vhost.clone();
            spec.to_vhost = relay.to_vhost.clone();
            spec.from_key = relay.from_key.clone();
            spec.to_key = relay.to_key.clone();
            spec.prefetch = relay.prefetch;
            spec.until_empty = relay.until_empty;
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
fn format_list(mut routes: Vec<Route>) -> Vec<String> {
    for route in &mut routes {
        route.from += &format_place(route.from_url.as_deref(), route.from_vhost.as_deref());
        route.to += &format_place(route.to_url.as_deref(), route.to_vhost.as_deref());
    }
    let error =
        |route: &Route| Some(format!("{}: {}", text(&json!(route.name)), escape(route.error.as_ref()?)));
    table(&routes, COLUMNS).into_iter().chain(routes.iter().filter_map(error)).collect()
}

/// Returns the text that follows an endpoint outside the route's own vhost.
fn format_place(url: Option<&str>, vhost: Option<&str>) -> String {
    match (url, vhost) {
        (Some(url), _) => format!(" at {url}"),
        (None, Some(vhost)) => format!(" in {vhost}"),
        (None, None) => String::new(),
    }
}
