//! `framegate import rabbitmq --from URL`: copies the definitions of a running RabbitMQ, and moves its messages.
//!
//! The server moves each queue with a route that stops at an empty source. The routes are durable and have
//! fixed names, so they outlive this command, and a second run takes them over. A stream is copied, and stays
//! in RabbitMQ.
//!
//! Up to 16 queues move at a time. The command gives up on a queue after two minutes without progress, or
//! after 5 seconds if another single active consumer holds it. RabbitMQ counts quorum queues and streams
//! every 5 seconds, so the final count waits for that. A restart of framegate can hide some messages from the
//! count of moved ones.
//!
//! If either server is killed, up to 1,000 messages per queue arrive twice. A killed RabbitMQ repeats up to
//! 2,047 more from a classic queue, which buffers that many acknowledgements. RabbitMQ hides `BCC` keys, so
//! they are not moved.

mod exchanges;
mod moving;
mod permissions;
mod shovels;
mod source;
mod targets;
mod warnings;

use std::time::Instant;

use clap::Args;
use framegate_broker::QueueType;
use framegate_broker::routes::RemoteUrl;
use serde_json::{Value, json};

use self::moving::move_queues;
use self::source::{broker_url, count_left, list_queues, read};
use super::admin::{Admin, path, without_nulls};
use super::api::{Api, segment};
use super::output::Format::{Left, Right};
use super::output::{Columns, counted, items, table};
use super::routes::with_password;
use super::target::selected_vhost;
use super::{VhostTarget, definitions};
use crate::exit::{Exit, FatalError};
use crate::terminal;

/// The cutover and a few interruptions can use up a lower limit, because each counts as a delivery.
const SAFE_DELIVERY_LIMIT: u64 = 5;
const MANAGEMENT_URL: &str = "the URL of the management API, such as http://USER@HOST:15672";
const TARGET_IS_GONE: &str = "framegate's queue was deleted, has expired or ended with a restart";
const COLUMNS: &Columns<Value> = &[
    ("vhost", |row| row["vhost"].clone(), Left),
    ("queue", |row| row["queue"].clone(), Left),
    ("found", |row| row["found"].clone(), Right),
    ("moved", |row| row["moved"].clone(), Right),
    ("left", |row| row["left"].clone(), Right),
    ("in framegate", |row| row["messages"].clone(), Right),
    ("result", |row| row["result"].clone(), Left),
];

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct RabbitArgs {
    /// Copy from RabbitMQ's management API, such as http://USER:PASSWORD@HOST:15672. The password may be in
    /// FRAMEGATE_REMOTE_PASSWORD instead.
    #[arg(long, value_name = "URL", conflicts_with = "file")]
    pub(crate) from: Option<String>,
    /// Then move the messages of every queue.
    #[arg(long, requires = "from")]
    move_messages: bool,
    /// URL, without a vhost, at which framegate reaches RabbitMQ's queues [default: derived from --from].
    #[arg(long, value_name = "URL", requires = "move_messages")]
    broker_url: Option<String>,
}

/// One queue of RabbitMQ.
struct Queue {
    vhost: String,
    name: String,
    /// RabbitMQ's count before the move.
    found: u64,
    /// RabbitMQ's latest count, with the messages that its consumers hold. `None` if it reports none.
    left: Option<u64>,
    /// Whether RabbitMQ's counts of this queue may be some seconds old.
    is_count_late: bool,
    is_durable: bool,
    kind: QueueType,
    arguments: Value,
    /// The message TTL in RabbitMQ, or `u64::MAX`.
    message_ttl_ms: u64,
    /// The time after which RabbitMQ deletes the unused queue, or `u64::MAX`.
    expires_ms: u64,
    /// The delivery limit in RabbitMQ, or `u64::MAX`.
    delivery_limit: u64,
    /// Whether RabbitMQ limits the age or the size of a stream.
    has_retention: bool,
    /// Whether these limits include those of policies, which not every server lists.
    is_policy_known: bool,
    /// The dead-letter exchange and routing key in RabbitMQ, from an argument or a policy.
    dead_letter_target: [Option<String>; 2],
    dead_letters_at_least_once: bool,
    has_single_active_consumer: bool,
    is_skipped: bool,
    moved: u64,
    /// The route's counter at the last poll. It starts again when the server does.
    counted: u64,
    /// Whether this run has added the route or found it running.
    is_started: bool,
    stalled_since: Option<Instant>,
    has_warned: bool,
    /// The messages in framegate's queue after the move.
    messages: Option<u64>,
    /// The messages that were ever appended to framegate's stream.
    appended: u64,
    /// What became of the queue, or why it failed.
    result: Option<Result<String, String>>,
}

pub(crate) fn import(
    args: &RabbitArgs,
    from: &str,
    target: &VhostTarget,
    dry_run: bool,
) -> Result<Exit, FatalError> {
    let from = with_password(from);
    let Some((scheme @ ("http" | "https"), rest)) = from.split_once("://") else {
        return Err(FatalError::usage(format!(
            "invalid --from {}: expected {MANAGEMENT_URL}",
            RemoteUrl::new(from.as_str())
        )));
    };
    let (login, address) = rest.rsplit_once('@').unwrap_or(("guest:guest", rest));
    // A URL from the browser ends with a page of the management UI, such as `/#/queues`.
    let address = address.split('#').next().unwrap_or_default().trim_end_matches('/');
    if !login.contains(':') {
        return Err(FatalError::usage("--from has a user without a password; set FRAMEGATE_REMOTE_PASSWORD"));
    }
    let rabbit = Api::anonymous(format!("{scheme}://{address}")).with_login(login);
    let vhost = selected_vhost(target.vhost.as_deref());
    let scope = vhost.as_deref().map(|vhost| format!("/{}", segment(vhost))).unwrap_or_default();
    let read = |path: &str| read(&rabbit, &format!("/api/{path}"));
    let mut file = read(&format!("definitions{scope}"))?;
    let skipped_exchanges = exchanges::skip_unknown(&mut file, vhost.as_deref());
    warnings::protocols(&rabbit, vhost.as_deref());
    shovels::warn(&file, vhost.as_deref());
    // Shovels that read from a host are imported after the move. A dry run starts none, so it checks them now.
    let held_shovels = if dry_run && args.move_messages { Vec::new() } else { shovels::hold_back(&mut file) };
    let list = |with_policies| list_queues(&rabbit, &scope, with_policies);
    let mut moves = None;
    if args.move_messages {
        let url = match &args.broker_url {
            Some(url) => with_password(url),
            None => broker_url(&read("overview")?, scheme == "https", login, address)?,
        };
        moves = Some((url, list(true)?));
    }
    warnings::definitions(&file, vhost.as_deref(), args.move_messages);

    // The first imported user ends anonymous access, so the command goes on as RabbitMQ's user.
    let admin = Admin::for_vhost(target)?.or_login(login);
    let server = Admin::new(&target.server)?.or_login(login);
    if vhost.is_none() {
        warnings::users(&server, &file);
    }
    // Applications may already use framegate, where a changed policy could remove their messages.
    let send = |admin: &Admin, file: &Value| definitions::send(admin, file, dry_run, true);
    let mut report = match vhost.as_deref() {
        Some(vhost) if server.find(&path(&["vhosts", vhost]))?.is_none() => {
            if dry_run {
                send(&server, &with_vhost(file.clone(), vhost))?
            } else {
                server.put(&path(&["vhosts", vhost]), &json!({}))?;
                send(&admin, &file)?
            }
        }
        _ => send(&admin, &file)?,
    };
    let Some((url, mut queues)) = moves else {
        return admin.show(&report, |report| definitions::format_report(report, dry_run));
    };
    let admin = admin.or_login(login);
    let server = server.or_login(login);
    let existing = server.get("definitions").map_err(|mut error| {
        if !dry_run {
            error.message +=
                "; the definitions were imported, and RabbitMQ's passwords now apply to its users";
        }
        error
    })?;
    permissions::check_source(&rabbit, &url, &mut queues);
    // The import into a single vhost has already needed a permission on it.
    if vhost.is_none() {
        permissions::check_target(&server, &file, &mut queues)?;
    }
    exchanges::check_dead_letters(&skipped_exchanges, &existing, vhost.as_deref(), &mut queues);
    if dry_run {
        targets::predict(&admin, &existing, &file, vhost.as_deref(), &mut queues);
    } else {
        move_queues(&admin, &url, &mut queues);
    }
    let has_failed = queues.iter().any(|queue| matches!(queue.result, Some(Err(_))));
    // A shovel could deliver into a queue that would lose its messages.
    if !has_failed && !held_shovels.is_empty() {
        definitions::send(&admin, &json!({"parameters": held_shovels}), false, true)?;
    }
    if let Err(error) = count_left(&|| list(false), &mut queues) {
        terminal::warn(format_args!("cannot count the messages that are left: {}", error.message));
        queues.iter_mut().for_each(|queue| queue.left = None);
    }
    queues.iter_mut().for_each(|queue| queue.conclude(&admin));
    warnings::messages(&admin, &queues, has_failed || !items(&report["kept"]).is_empty());
    report["queues"] = queues.iter().map(|queue| queue.row(dry_run)).collect();
    admin.show(&report, |report| {
        let moved = counted(queues.iter().map(|queue| queue.moved).sum(), "message");
        let outcome = if dry_run { "no message was moved".to_owned() } else { format!("moved {moved}") };
        [definitions::format_report(report, dry_run), format_queues(&queues, dry_run), vec![outcome]].concat()
    })?;
    match queues.iter().filter(|queue| queue.is_incomplete(dry_run)).count() {
        0 => Ok(Exit::Success),
        count if dry_run => Err(FatalError::failed(format!(
            "the move would be incomplete for {}",
            counted(count as u64, "queue")
        ))),
        count => Err(FatalError::failed(format!(
            "the move is incomplete for {}, with {}{} left in RabbitMQ; any unfinished route keeps trying, and \
             the command can be repeated",
            counted(count as u64, "queue"),
            if queues.iter().any(|queue| queue.left.is_none()) { "at least " } else { "" },
            counted(queues.iter().filter_map(|queue| queue.left).sum(), "message")
        ))),
    }
}

/// Lists the queues. Empty ones are only counted, because Celery alone declares dozens.
fn format_queues(queues: &[Queue], dry_run: bool) -> Vec<String> {
    let listed = queues.iter().filter(|queue| {
        queue.found > 0 || queue.moved > 0 || queue.is_skipped || queue.is_incomplete(dry_run)
    });
    let rows = Vec::from_iter(listed.map(|queue| queue.row(dry_run)));
    let mut lines = table(&rows, COLUMNS);
    if rows.len() < queues.len() {
        lines.push(format!("{} not shown", counted((queues.len() - rows.len()) as u64, "empty queue")));
    }
    lines
}

/// Turns the definitions of one vhost into those of a server, which can be checked without creating the vhost.
fn with_vhost(mut file: Value, vhost: &str) -> Value {
    let Some(sections) = file.as_object_mut() else { return file };
    let entries = sections.values_mut().filter_map(Value::as_array_mut).flatten();
    for entry in entries.filter_map(Value::as_object_mut) {
        entry.insert("vhost".to_owned(), vhost.into());
    }
    let entry = without_nulls(json!({"name": vhost, "metadata": sections.remove("metadata")}));
    sections.insert("vhosts".to_owned(), json!([entry]));
    file
}

impl Queue {
    fn is_stream(&self) -> bool {
        self.kind == QueueType::Stream
    }

    fn skip(&mut self, reason: &str) {
        self.is_skipped = true;
        self.result = Some(Ok(format!("skipped: {reason}")));
    }

    /// Returns the path of framegate's queue or stream in the admin API.
    fn target_path(&self) -> String {
        path(&[if self.is_stream() { "topics" } else { "queues" }, &self.name])
    }

    /// Takes back the result `drained` unless RabbitMQ's queue is empty and framegate's still exists.
    fn conclude(&mut self, admin: &Admin) {
        if self.moved > 0
            && self.messages.is_some()
            && matches!(admin.in_vhost(&self.vhost).find(&self.target_path()), Ok(None))
        {
            self.messages = None;
            self.result = Some(Err(format!("after its move, {TARGET_IS_GONE}")));
        }
        if self.is_count_late {
            self.found = self.found.max(self.moved + self.left.unwrap_or(0));
        }
        let missing =
            self.found.saturating_sub(self.moved.max(self.messages.unwrap_or(0)) + self.left.unwrap_or(0));
        if missing > 0 && self.is_started && self.left.is_some() {
            terminal::warn(format_args!(
                "queue {:?} in vhost {:?}: {} may have been consumed, expired or dropped in RabbitMQ during the move",
                self.name,
                self.vhost,
                counted(missing, "message")
            ));
        }
        let reason = match self.left {
            Some(0) => return,
            Some(_) => {
                "messages are left: a consumer holds them, they are dead letters that await their target \
                 (messages_dlx), they arrived later, or --broker-url is wrong"
            }
            None => "RabbitMQ reports no count for the queue",
        };
        if self.is_started && matches!(self.result, Some(Ok(_))) {
            self.result = Some(Err(reason.to_owned()));
        }
    }

    /// Returns whether the queue has failed or keeps messages in RabbitMQ, or in a dry run, whether it would.
    fn is_incomplete(&self, dry_run: bool) -> bool {
        let would_be_moved = dry_run && !self.is_skipped && self.left.is_some();
        matches!(self.result, Some(Err(_))) || (self.left != Some(0) && !would_be_moved)
    }

    fn outcome(&self) -> &'static str {
        if self.is_stream() { "copied" } else { "drained" }
    }

    fn row(&self, dry_run: bool) -> Value {
        let result = match &self.result {
            None => format!("would be {}", self.outcome()),
            Some(Err(error)) if dry_run => format!("would fail: {error}"),
            Some(Ok(result)) => result.clone(),
            Some(Err(error)) => format!("failed: {error}"),
        };
        json!({
            "vhost": self.vhost,
            "queue": self.name,
            "found": self.found,
            "moved": self.moved,
            "left": self.left,
            "messages": self.messages,
            "result": result,
        })
    }
}
