//! `framegate sessions`, and the session totals of `framegate status`.

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::VhostTarget;
use super::admin::Admin;
use super::api::with_query;
use super::output::Format::{Elapsed, Left, Right};
use super::output::{Columns, details, escape, table};
use super::reply::{Paging, decode, decode_all, find_row, rows};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<SessionEntry> = &[
    ("protocol", |session| json!(session.protocol), Left),
    ("id", |session| json!(session.id), Left),
    ("user", |session| json!(session.user), Left),
    ("connection", |session| json!(session.connection), Right),
    ("offline", |session| json!(session.offline_ms), Elapsed),
    ("expiry", |session| session.expiry_ms.map_or(json!("never"), |ms| json!(ms)), Elapsed),
    ("ready", |session| json!(session.ready), Right),
    ("unacked", |session| json!(session.unacked), Right),
    ("dropped", |session| json!(session.dropped), Right),
];
const SOME_SUBSCRIPTIONS: &Columns<SessionEntry> =
    &[("subscriptions", |session| json!(session.summarize(SUBSCRIPTIONS_SHOWN)), Left)];
const ALL_SUBSCRIPTIONS: &Columns<SessionEntry> =
    &[("subscriptions", |session| json!(session.summarize(usize::MAX)), Left)];
const TOTALS: &Columns<SessionTotals> = &[
    ("sessions", |totals| json!(totals.sessions), Left),
    ("sessions connected", |totals| json!(totals.connected), Left),
    ("session subscriptions", |totals| json!(totals.subscriptions), Left),
    ("session messages", |totals| json!(totals.messages), Left),
    ("session messages dropped", |totals| json!(totals.dropped), Left),
    ("retained messages", |totals| json!(totals.retained), Left),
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
    let offset = page.offset.map(|n| n.to_string());
    let max = page.max.map(|n| n.to_string());
    let query = [("search", page.search.as_deref()), ("offset", offset.as_deref()), ("max", max.as_deref())];
    let response = admin.get(&with_query("sessions", &query))?;
    admin.print(&response, || {
        let sessions: Vec<SessionEntry> = decode_all(rows(&response))?;
        let next = page.offset.unwrap_or(0).saturating_add(sessions.len() as u64);
        let more = decode::<Paging>(&response)?.total.filter(|total| *total > next);
        let note = more.map(|total| format!("{} more; continue with --offset {next}", total - next));
        Ok(table(&sessions, &[COLUMNS, SOME_SUBSCRIPTIONS].concat()).into_iter().chain(note).collect())
    })
}

fn show(admin: &Admin, Session { protocol, id }: &Session) -> Result<Exit, FatalError> {
    // The search also finds longer ids, so the session may be on a later page.
    let search = with_query("sessions", &[("search", Some(id))]);
    let mut offset = 0;
    loop {
        let page = admin.get(&format!("{search}&offset={offset}"))?;
        let sessions = rows(&page);
        if let Some(session) =
            find_row(sessions, |row: &SessionEntry| row.protocol == *protocol && row.id == *id)?
        {
            return admin.show(session, |session: &SessionEntry| {
                details(session, &[COLUMNS, ALL_SUBSCRIPTIONS].concat())
            });
        }
        if sessions.is_empty() {
            return Err(FatalError::failed(format!(
                "session {id:?} of protocol {protocol:?} does not exist"
            )));
        }
        offset += sessions.len();
    }
}

/// A stored session.
#[derive(Default, Serialize, Deserialize)]
struct SessionEntry {
    protocol: String,
    id: String,
    user: String,
    connection: Option<u64>,
    offline_ms: Option<u64>,
    expiry_ms: Option<u64>,
    ready: u64,
    unacked: u64,
    dropped: u64,
    subscriptions: Vec<Subscription>,
    subscription_count: u64,
}

impl SessionEntry {
    /// Names at most `max` subscriptions, and counts the rest. The table escapes the text.
    fn summarize(&self, max: usize) -> String {
        let mut shown: Vec<_> = self.subscriptions.iter().take(max).map(Subscription::describe).collect();
        let hidden = self.subscription_count.saturating_sub(shown.len() as u64);
        if hidden > 0 {
            shown.push(format!("and {hidden} more"));
        }
        shown.join(", ")
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Subscription {
    filter: String,
    group: Option<String>,
    group_ready: Option<u64>,
}

impl Subscription {
    fn describe(&self) -> String {
        let pattern = &self.filter;
        match (&self.group, self.group_ready) {
            (None, _) => pattern.clone(),
            (Some(group), None | Some(0)) => format!("{pattern} (group {group})"),
            (Some(group), Some(ready)) => format!("{pattern} (group {group}, {ready} ready)"),
        }
    }
}

/// The sessions and retained messages of a vhost.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SessionTotals {
    sessions: u64,
    connected: u64,
    subscriptions: u64,
    messages: u64,
    dropped: u64,
    retained: u64,
}

/// Formats the totals of a vhost, unless all of them are zero.
pub(super) fn format_totals(totals: &SessionTotals) -> Vec<String> {
    if *totals == SessionTotals::default() { Vec::new() } else { details(totals, TOTALS) }
}
