//! `framegate sessions`, and the session totals of `framegate status`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, rows};
use super::api::with_query;
use super::output::Format::{Elapsed, Left, Right};
use super::output::{Columns, details, escape, items, members, table};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns = &[
    ("protocol", "protocol", Left),
    ("id", "id", Left),
    ("user", "user", Left),
    ("connection", "connection", Right),
    ("offline", "offline_ms", Elapsed),
    ("expiry", "expiry_ms", Elapsed),
    ("ready", "ready", Right),
    ("unacked", "unacked", Right),
    ("dropped", "dropped", Right),
    ("subscriptions", "subscriptions", Left),
];
const TOTALS: &Columns = &[
    ("sessions", "sessions", Left),
    ("sessions connected", "connected", Left),
    ("session subscriptions", "subscriptions", Left),
    ("session messages", "messages", Left),
    ("session messages dropped", "dropped", Left),
    ("retained messages", "retained", Left),
];
/// The subscriptions that a row names. `--json` has more.
const SUBSCRIPTIONS_SHOWN: usize = 3;

#[derive(Debug, Args)]
pub(crate) struct SessionsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the sessions by protocol and id (the default).
    List(Page),
    /// Show a session with its first 100 subscriptions.
    Show(Session),
    /// Delete a session with its messages, close its connection and publish its will.
    Delete(Session),
}

#[derive(Debug, Args)]
struct Session {
    /// Protocol of the session, as the list shows it.
    protocol: String,
    /// Id of the session.
    id: String,
}

#[derive(Debug, Default, Args)]
struct Page {
    /// List only the sessions whose id contains this text.
    search: Option<String>,
    /// Skip the first N sessions.
    #[arg(long, value_name = "N")]
    offset: Option<u64>,
    /// List at most N sessions, up to 1000 [default: 100].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    max: Option<u32>,
}

pub(super) fn sessions(args: &SessionsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    match &args.action {
        None => list(&admin, &Page::default()),
        Some(Action::List(page)) => list(&admin, page),
        Some(Action::Show(session)) => show(&admin, session),
        Some(Action::Delete(Session { protocol, id })) => {
            let path = with_query("sessions", &[("protocol", Some(protocol)), ("id", Some(id))]);
            admin.report(&admin.delete(&path)?, format!("deleted session {}", escape(id)))
        }
    }
}

fn list(admin: &Admin, page: &Page) -> Result<Exit, FatalError> {
    let (offset, max) = (page.offset.map(|n| n.to_string()), page.max.map(|n| n.to_string()));
    let query = [("search", page.search.as_deref()), ("offset", offset.as_deref()), ("max", max.as_deref())];
    admin.show(&admin.get(&with_query("sessions", &query))?, |response| {
        let sessions: Vec<_> =
            rows(response).iter().map(|session| summarize(session, SUBSCRIPTIONS_SHOWN)).collect();
        let next = page.offset.unwrap_or(0).saturating_add(sessions.len() as u64);
        let more = response["total"].as_u64().filter(|total| *total > next);
        let note = more.map(|total| format!("{} more; continue with --offset {next}", total - next));
        table(&sessions, COLUMNS).into_iter().chain(note).collect()
    })
}

fn show(admin: &Admin, Session { protocol, id }: &Session) -> Result<Exit, FatalError> {
    // The search also finds longer ids, so the session may be on a later page.
    let (search, mut offset) = (with_query("sessions", &[("search", Some(id))]), 0);
    loop {
        let page = admin.get(&format!("{search}&offset={offset}"))?;
        let sessions = rows(&page);
        if let Some(session) = sessions.iter().find(|row| row["protocol"] == *protocol && row["id"] == *id) {
            return admin.show(session, |session| details(&summarize(session, usize::MAX), COLUMNS));
        }
        if sessions.is_empty() {
            return Err(FatalError::failed(format!(
                "session {id:?} of protocol {protocol:?} does not exist"
            )));
        }
        offset += sessions.len();
    }
}

/// Replaces the members of a session that do not fit a table with text. The table escapes it.
fn summarize(session: &Value, subscriptions_max: usize) -> Value {
    let describe = |subscription: &Value| {
        // An older server sends no filter.
        let pattern =
            subscription["filter"].as_str().or(subscription["pattern"].as_str()).unwrap_or_default();
        match (subscription["group"].as_str(), subscription["group_ready"].as_u64()) {
            (None, _) => pattern.to_owned(),
            (Some(group), None | Some(0)) => format!("{pattern} (group {group})"),
            (Some(group), Some(ready)) => format!("{pattern} (group {group}, {ready} ready)"),
        }
    };
    let mut shown: Vec<_> =
        items(&session["subscriptions"]).iter().take(subscriptions_max).map(describe).collect();
    let hidden = session["subscription_count"].as_u64().unwrap_or(0).saturating_sub(shown.len() as u64);
    if hidden > 0 {
        shown.push(format!("and {hidden} more"));
    }
    let mut row = session.as_object().cloned().unwrap_or_default();
    row.insert("subscriptions".to_owned(), json!(shown.join(", ")));
    if session["expiry_ms"].is_null() {
        row.insert("expiry_ms".to_owned(), json!("never"));
    }
    Value::Object(row)
}

/// Formats the totals of a vhost, unless all of them are zero.
pub(super) fn format_totals(totals: &Value) -> Vec<String> {
    if members(totals).all(|(_, count)| *count == 0) { Vec::new() } else { details(totals, TOTALS) }
}
