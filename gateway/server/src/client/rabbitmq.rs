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

mod permissions;
mod shovels;
mod targets;
mod warnings;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use clap::Args;
use framegate_broker::routes::RemoteUrl;
use framegate_broker::routes::relay::{self, RelayPlugin};
use framegate_broker::{InternalQueue, QueueType};
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::admin::{Admin, path, without_nulls};
use super::api::{Api, segment};
use super::output::Format::{Left, Right};
use super::output::{Columns, counted, escape, items, table};
use super::routes::with_password;
use super::target::selected_vhost;
use super::{VhostTarget, definitions};
use crate::exit::{Exit, FatalError};
use crate::terminal;

/// The queues that are moved at the same time.
const PARALLEL_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a queue may go without progress, which covers a restart of either server.
const PATIENCE: Duration = Duration::from_secs(120);
/// RabbitMQ updates the counts of quorum queues and streams every 5 seconds.
const COUNT_LAG: Duration = Duration::from_secs(6);
/// The delivery limit of a quorum queue in RabbitMQ 4 that has none of its own.
const DEFAULT_DELIVERY_LIMIT: u64 = 20;
/// The cutover and a few interruptions can use up a lower limit, because each counts as a delivery.
const SAFE_DELIVERY_LIMIT: u64 = 5;
const TARGET_IS_GONE: &str = "framegate's queue was deleted, has expired or ended with a restart";
const COLUMNS: &Columns = &[
    ("vhost", "vhost", Left),
    ("queue", "queue", Left),
    ("found", "found", Right),
    ("moved", "moved", Right),
    ("left", "left", Right),
    ("in framegate", "messages", Right),
    ("result", "result", Left),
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
    let from = with_password(from.trim_end_matches('/'));
    let Some((scheme @ ("http" | "https"), rest)) = from.split_once("://") else {
        return Err(FatalError::usage(format!(
            "invalid --from {}: expected the URL of the management API, such as http://USER@HOST:15672",
            RemoteUrl::new(from.as_str())
        )));
    };
    let (login, address) = rest.rsplit_once('@').unwrap_or(("guest:guest", rest));
    if !login.contains(':') {
        return Err(FatalError::usage("--from has a user without a password; set FRAMEGATE_REMOTE_PASSWORD"));
    }
    let rabbit = Api::anonymous(format!("{scheme}://{address}")).with_login(login);
    let vhost = selected_vhost(target.vhost.as_deref());
    let scope = vhost.as_deref().map(|vhost| format!("/{}", segment(vhost)));
    let read = |path: &str| read(&rabbit, &format!("/api/{path}"));
    let mut file = read(&format!("definitions{}", scope.as_deref().unwrap_or_default()))?;
    shovels::warn(&file, vhost.as_deref());
    // A dry run starts nothing, and so can check them at once.
    let held_shovels = if dry_run && args.move_messages { Vec::new() } else { shovels::hold_back(&mut file) };
    let list = |with_policies| list_queues(&rabbit, scope.as_deref().unwrap_or_default(), with_policies);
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
    if dry_run {
        targets::predict(&admin, &existing, &file, vhost.as_deref(), &mut queues);
    } else {
        move_queues(&admin, &url, &mut queues);
    }
    let has_failed = queues.iter().any(|queue| matches!(queue.result, Some(Err(_))));
    // A shovel could deliver into a queue that would lose its messages.
    if !has_failed && !held_shovels.is_empty() {
        definitions::send(&admin, &json!({"parameters": held_shovels}), false, false)?;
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
        [definitions::format_report(report, dry_run), table(items(&report["queues"]), COLUMNS), vec![outcome]]
            .concat()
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

/// Lists RabbitMQ's queues. Its statistics lag, so the counts are requested from the queues themselves.
fn list_queues(rabbit: &Api, scope: &str, with_policies: bool) -> Result<Vec<Queue>, FatalError> {
    let listed = read(rabbit, &format!("/api/queues{scope}?disable_stats=true&enable_queue_totals=true"))?;
    let mut queues: Vec<Queue> = items(&listed).iter().map(Queue::new).collect();
    // Without statistics, RabbitMQ shows the policy of a classic queue only when asked for that queue.
    for (queue, row) in queues.iter_mut().zip(items(&listed)) {
        if with_policies && !queue.is_skipped && !queue.is_policy_known {
            let path = format!("/api/queues/{}/{}", segment(&queue.vhost), segment(&queue.name));
            let mut row = row.clone();
            // If the request fails, assume that there is no policy, so that any limit of the target stops the move.
            row["effective_policy_definition"] = read(rabbit, &format!("{path}?disable_stats=true"))
                .map_or_else(|_| json!({}), |details| details["effective_policy_definition"].clone());
            *queue = Queue::new(&row);
        }
    }
    // Only the statistics count the messages of a stream.
    for queue in queues.iter_mut().filter(|queue| queue.is_stream() && queue.left.is_none()) {
        let path = format!("/api/queues/{}/{}", segment(&queue.vhost), segment(&queue.name));
        queue.left = read(rabbit, &path).ok().and_then(|statistics| statistics["messages"].as_u64());
        queue.found = queue.left.unwrap_or(0);
    }
    Ok(queues)
}

/// Counts what RabbitMQ still has. A route sees neither the messages that other consumers hold, nor those that
/// arrive after it has finished.
fn count_left(
    list: &dyn Fn() -> Result<Vec<Queue>, FatalError>,
    queues: &mut Vec<Queue>,
) -> Result<(), FatalError> {
    for _ in 0..2 {
        if queues.iter().any(|queue| queue.is_count_late) {
            #[allow(clippy::disallowed_methods, reason = "RabbitMQ does not announce its updates")]
            std::thread::sleep(COUNT_LAG);
        }
        let mut current: HashMap<_, _> =
            list()?.into_iter().map(|queue| ((queue.vhost.clone(), queue.name.clone()), queue)).collect();
        for queue in queues.iter_mut() {
            let count =
                current.remove(&(queue.vhost.clone(), queue.name.clone())).map_or(Some(0), |now| now.left);
            queue.left = count.map(|count| count.saturating_sub(queue.appended));
        }
        for mut queue in current.into_values().filter(|queue| queue.left != Some(0)) {
            queue.skip("it was declared during the move");
            queues.push(queue);
        }
        // A busy RabbitMQ may be late with its update.
        let is_doubtful = |queue: &Queue| {
            queue.is_count_late
                && !queue.is_skipped
                && queue.left != Some(0)
                && matches!(queue.result, Some(Ok(_)))
        };
        if !queues.iter().any(is_doubtful) {
            break;
        }
    }
    Ok(())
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

fn read(rabbit: &Api, path: &str) -> Result<Value, FatalError> {
    let failed =
        |reason: String| FatalError::failed(format!("RabbitMQ at {}: {reason}", rabbit.display_url()));
    let response = rabbit.get(path).call().map_err(|error| failed(error.to_string()))?;
    match response.status().as_u16() {
        200 => rabbit.read_json(Ok(response)),
        401 | 403 => Err(failed("the login was refused; --from needs an administrator".to_owned())),
        status => Err(failed(format!("GET {path} answered {status}"))),
    }
}

/// Combines the host and login of the management API with the port that RabbitMQ reports. A login that was
/// sent with TLS is never sent without it.
fn broker_url(overview: &Value, is_tls: bool, login: &str, address: &str) -> Result<String, FatalError> {
    let (scheme, listener) = RelayPlugin::find().map_err(FatalError::usage)?.schemes[usize::from(is_tls)];
    let found = items(&overview["listeners"]).iter().find(|found| found["protocol"] == listener);
    let port = found.and_then(|found| found["port"].as_u64());
    let port = port.ok_or_else(|| {
        FatalError::usage(format!("RabbitMQ has no {listener} listener; pass --broker-url"))
    })?;
    let authority = address.split('/').next().unwrap_or_default();
    let host =
        authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).map_or(authority, |(host, _)| host);
    Ok(format!("{scheme}://{login}@{host}:{port}"))
}

fn move_queues(admin: &Admin, url: &str, queues: &mut [Queue]) {
    let progress = ProgressBar::new(0).with_finish(ProgressFinish::AndClear);
    while queues.iter().any(|queue| queue.result.is_none()) {
        let mut is_hopeless = false;
        for queue in queues.iter_mut().filter(|queue| queue.result.is_none()).take(PARALLEL_MAX) {
            let moved = queue.moved;
            let error = queue.poll(&admin.in_vhost(&queue.vhost), url).err();
            let is_refused =
                matches!(error, Some(FatalError { exit: Exit::Refused { status: 400..500 }, .. }));
            let error = error.map(|error| error.message);
            // A repeated copy of a stream first reads what it has already copied.
            let is_reading = queue.is_stream() && error.is_none();
            if queue.moved > moved || queue.result.is_some() || is_reading {
                (queue.stalled_since, queue.has_warned) = (None, false);
                continue;
            }
            if let Some(error) = &error
                && !std::mem::replace(&mut queue.has_warned, true)
            {
                progress.suspend(|| terminal::warn(format_args!("queue {:?}: {error}", queue.name)));
            }
            let error = error.unwrap_or_else(|| "no message has arrived for two minutes".to_owned());
            // Waiting cannot help if the route was refused, the queue or the permission is missing, or another
            // consumer is the active one.
            let is_final = is_refused
                || ["ACCESS_REFUSED", "NOT_ALLOWED"].iter().any(|sign| error.contains(sign))
                || (queue.has_single_active_consumer && error.contains("withholds its messages"));
            let is_overdue = queue.stalled_since.get_or_insert_with(Instant::now).elapsed() > PATIENCE;
            if is_final || is_overdue {
                is_hopeless |= is_overdue && !queue.is_started;
                queue.result = Some(Err(error));
            }
        }
        for queue in queues.iter_mut().filter(|queue| is_hopeless && queue.result.is_none()) {
            queue.result = Some(Err("the server does not answer".to_owned()));
        }
        let wanted = queues.iter().filter(|queue| queue.result.is_none() || queue.is_started);
        progress.set_length(wanted.map(|queue| queue.found.max(queue.moved)).sum());
        progress.set_position(queues.iter().map(|queue| queue.moved).sum());
        #[allow(clippy::disallowed_methods, reason = "the server's progress can only be polled")]
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Queue {
    fn new(listed: &Value) -> Self {
        let [vhost, name] = ["vhost", "name"].map(|key| listed[key].as_str().unwrap_or_default().to_owned());
        let sessions = RelayPlugin::find().map_or(&[][..], |plugin| plugin.session_queues);
        let skipped = if listed["exclusive"] == true || name.starts_with("amq.") {
            Some("it belongs to one client")
        } else if sessions.iter().any(|prefix| name.starts_with(prefix)) {
            Some("it belongs to a session of another protocol")
        } else if relay::is_queue(&name) {
            Some("it belongs to a route")
        } else if InternalQueue::exists(&name) {
            Some("framegate reserves its name")
        } else if listed["auto_delete"] == true {
            Some("an interruption would auto-delete it")
        } else {
            None
        };
        // A queue that is down reports no messages.
        let is_down = matches!(listed["state"].as_str(), Some("down" | "crashed" | "stopped" | "minority"));
        let left = listed["messages"].as_u64().filter(|_| !is_down);
        let keys = ["dead-letter-exchange", "dead-letter-routing-key", "dead-letter-strategy"];
        let [exchange, routing_key, strategy] = keys.map(|key| {
            let declared = listed["arguments"][format!("x-{key}")].as_str();
            declared.or(listed["effective_policy_definition"][key].as_str()).map(str::to_owned)
        });
        let values = |key: &str| {
            [&listed["arguments"][format!("x-{key}")], &listed["effective_policy_definition"][key]]
        };
        let limit = |key| values(key).into_iter().filter_map(Value::as_u64).min().unwrap_or(u64::MAX);
        let kind = listed["type"].as_str().and_then(QueueType::parse).unwrap_or_default();
        let has_default_limit = kind == QueueType::Quorum && values("delivery-limit") == [&Value::Null; 2];
        Self {
            vhost,
            name,
            found: left.unwrap_or(0),
            left,
            is_count_late: listed["type"] == "quorum" || left.is_none(),
            is_durable: listed["durable"] == true,
            kind,
            arguments: listed["arguments"].clone(),
            message_ttl_ms: limit("message-ttl"),
            expires_ms: limit("expires"),
            delivery_limit: if has_default_limit { DEFAULT_DELIVERY_LIMIT } else { limit("delivery-limit") },
            has_retention: values("max-age") != [&Value::Null; 2] || limit("max-length-bytes") < u64::MAX,
            is_policy_known: !listed["effective_policy_definition"].is_null(),
            has_single_active_consumer: listed["arguments"]["x-single-active-consumer"] == true,
            dead_letters_at_least_once: exchange.is_some() && strategy.as_deref() == Some("at-least-once"),
            dead_letter_target: [exchange, routing_key],
            is_skipped: skipped.is_some(),
            moved: 0,
            counted: 0,
            is_started: false,
            stalled_since: None,
            has_warned: false,
            messages: None,
            appended: 0,
            result: skipped.map(|reason| Ok(format!("skipped: {reason}"))),
        }
    }

    fn is_stream(&self) -> bool {
        self.kind == QueueType::Stream
    }

    fn skip(&mut self, reason: &str) {
        (self.is_skipped, self.result) = (true, Some(Ok(format!("skipped: {reason}"))));
    }

    /// Returns the path of framegate's queue or stream in the admin API.
    fn target_path(&self) -> String {
        path(&[if self.is_stream() { "topics" } else { "queues" }, &self.name])
    }

    fn route_name(&self) -> String {
        // The prefix would make a long name too long.
        if self.name.len() > 200 {
            let digest = Sha256::digest(self.name.as_bytes());
            return digest.iter().fold("import:".to_owned(), |name, byte| format!("{name}{byte:02x}"));
        }
        format!("import:{}", self.name)
    }

    /// Adds the queue's route, or takes over `earlier`. A route that holds messages is never replaced, because
    /// returning them would count against the delivery limit of the source.
    fn start(&mut self, admin: &Admin, url: &str, earlier: Option<&Value>) -> Result<Value, FatalError> {
        let (base, query) = url.split_at(url.find('?').unwrap_or(url.len()));
        let (name, endpoint) = (self.route_name(), format!("queue:{}", self.name));
        let mut route = json!({
            "name": name,
            "from": endpoint,
            "from_url": format!("{}/{}{query}", base.trim_end_matches('/'), segment(&self.vhost)),
            "to": endpoint,
            "until_empty": true,
            // The relay would declare the queue without its type, arguments and bindings.
            "to_predeclared": true,
        });
        // A lost connection counts against the limit of all that it held. RabbitMQ also ends one that a blocked relay
        // has stopped reading, which lets a quorum queue expire.
        if self.delivery_limit < SAFE_DELIVERY_LIMIT
            || (self.kind == QueueType::Quorum && self.expires_ms < u64::MAX)
        {
            route["prefetch"] = 1.into();
        }
        if let Some(earlier) = earlier {
            let [forwarded, pending] = ["forwarded", "pending"].map(|key| earlier[key].as_u64().unwrap_or(0));
            let has_lost_source = earlier["error"].as_str().is_some_and(|error| error.starts_with("source:"));
            if earlier["state"] != "finished" {
                // Adding an equal route has no effect. One that differs may have an outdated password.
                match admin.post("routes", &route) {
                    Ok(route) => {
                        (self.is_started, self.counted) = (true, forwarded);
                        return Ok(route);
                    }
                    Err(error) if !matches!(error.exit, Exit::Refused { status: 409 }) => return Err(error),
                    Err(error) if pending > 0 && !has_lost_source => {
                        let hint = "it has other settings and is still moving messages";
                        return Err(FatalError { message: format!("{}; {hint}", error.message), ..error });
                    }
                    Err(_) => {}
                }
            }
            admin.delete(&path(&["routes", &name]))?;
        }
        let route = admin.post("routes", &route)?;
        (self.is_started, self.counted) = (true, 0);
        Ok(route)
    }

    /// Starts the queue's route or reads its progress, and deletes it when it has finished.
    fn poll(&mut self, admin: &Admin, url: &str) -> Result<(), FatalError> {
        let route_path = path(&["routes", &self.route_name()]);
        let route = admin.find(&route_path)?;
        // A client may delete or replace the queue at any time.
        let flaw = match admin.find(&path(&["queues", &self.name]))? {
            Some(target) => self.flaw_of(&target),
            None if self.is_stream() => None,
            None => Some(format!("{TARGET_IS_GONE}, or a topic has its name; repeat the command")),
        };
        if let Some(flaw) = flaw {
            if route.is_some() {
                admin.delete(&route_path)?;
            }
            self.result = Some(Err(flaw));
            return Ok(());
        }
        let route = match route {
            Some(route) if self.is_started => route,
            earlier => self.start(admin, url, earlier.as_ref())?,
        };
        let forwarded = route["forwarded"].as_u64().unwrap_or(0);
        if route["error"].as_str().is_some_and(|error| error.starts_with("target: the route forms a cycle")) {
            admin.delete(&route_path)?;
            self.result =
                Some(Err("the broker's address leads to framegate itself; pass --broker-url".to_owned()));
            return Ok(());
        }
        self.moved += forwarded.checked_sub(self.counted).unwrap_or(forwarded);
        self.counted = forwarded;
        if route["state"] == "finished" {
            let target = admin.get(&self.target_path())?;
            self.messages =
                Some(["ready", "unacked", "events"].iter().filter_map(|count| target[count].as_u64()).sum());
            self.appended = target["next_offset"].as_u64().unwrap_or(0);
            admin.delete(&route_path)?;
            self.result = Some(Ok(self.outcome().to_owned()));
        }
        route["error"].as_str().map_or(Ok(()), |error| Err(FatalError::failed(escape(error))))
    }

    /// Takes back the result `drained` unless RabbitMQ's queue is empty and framegate's still exists.
    fn conclude(&mut self, admin: &Admin) {
        if self.moved > 0
            && self.messages.is_some()
            && matches!(admin.in_vhost(&self.vhost).find(&self.target_path()), Ok(None))
        {
            (self.messages, self.result) = (None, Some(Err(format!("after its move, {TARGET_IS_GONE}"))));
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
