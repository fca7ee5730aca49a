//! Adds a route for each queue, and polls it until the messages have moved or the move has failed.

use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use framegate_broker::QueueType;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Queue, SAFE_DELIVERY_LIMIT, TARGET_IS_GONE};
use crate::client::admin::{Admin, path};
use crate::client::api::segment;
use crate::client::output::escape;
use crate::exit::{Exit, FatalError};
use crate::terminal;

/// The queues that are moved at the same time.
const PARALLEL_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a queue may go without progress, which covers a restart of either server.
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) fn move_queues(admin: &Admin, url: &str, queues: &mut [Queue]) {
    let progress = ProgressBar::new(0).with_finish(ProgressFinish::AndClear);
    let mut parallel = PARALLEL_MAX;
    let mut last_progress = Instant::now();
    let mut has_reported_limit = false;
    while queues.iter().any(|queue| queue.result.is_none()) {
        let mut is_hopeless = false;
        let mut unfinished = Vec::from_iter(queues.iter_mut().filter(|queue| queue.result.is_none()));
        // Running routes keep their places.
        unfinished.sort_by_key(|queue| !queue.is_started);
        unfinished.truncate(parallel);
        for queue in unfinished {
            let moved = queue.moved;
            let error = queue.poll(&admin.in_vhost(&queue.vhost), url).err();
            let is_refused =
                matches!(error, Some(FatalError { exit: Exit::Refused { status: 400..500 }, .. }));
            let error = error.map(|error| error.message);
            // A repeated copy of a stream first reads what it has already copied.
            let is_reading = queue.is_stream() && error.is_none();
            if queue.moved > moved || queue.result.is_some() || is_reading {
                queue.stalled_since = None;
                queue.has_warned = false;
                last_progress = Instant::now();
                continue;
            }
            // Each route that finishes frees a connection to both servers.
            if let Some(error) = &error
                && error.contains("connection limit")
                && last_progress.elapsed() < PATIENCE
            {
                if !std::mem::replace(&mut has_reported_limit, true) {
                    progress
                        .suspend(|| terminal::warn(format_args!("waiting for free connections: {error}")));
                }
                queue.stalled_since = None;
                if parallel > 1 && error.starts_with("source:") && queue.postpone(admin).is_ok() {
                    parallel -= 1;
                }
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
    fn route_name(&self) -> String {
        // The prefix would make a long name too long.
        if self.name.len() > 200 {
            return format!("import:{}", HEXLOWER.encode(&Sha256::digest(self.name.as_bytes())));
        }
        format!("import:{}", self.name)
    }

    /// Adds the queue's route, or takes over `earlier`. A route that holds messages is never replaced, because
    /// returning them would count against the delivery limit of the source.
    fn start(&mut self, admin: &Admin, url: &str, earlier: Option<&Value>) -> Result<Value, FatalError> {
        let (base, query) = url.split_at(url.find('?').unwrap_or(url.len()));
        let name = self.route_name();
        let endpoint = format!("queue:{}", self.name);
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
                        self.is_started = true;
                        self.counted = forwarded;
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
        self.is_started = true;
        self.counted = 0;
        Ok(route)
    }

    /// Deletes a route that the source has refused, to start it again later. It holds no messages, but may hold the
    /// connection to the target that another route waits for.
    fn postpone(&mut self, admin: &Admin) -> Result<(), FatalError> {
        admin.in_vhost(&self.vhost).delete(&path(&["routes", &self.route_name()]))?;
        self.is_started = false;
        Ok(())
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
}
