//! Command-line options.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use crate::servers::Binary;

/// The longest run. Subscribers do not answer pings, and a flood must not fill the disk.
const SECONDS_MAX: u64 = 30;
const PERFTEST_SECONDS_MAX: u64 = 60;
/// A body holds its number, and fits into one frame of each client.
const BODY_BYTES_MIN: u64 = 32;
const BODY_BYTES_MAX: u64 = 4096;
/// The groups whose runs last for a given time.
const TIMED_GROUPS: [&str; 12] = [
    "perftest",
    "amqp-clients",
    "amqp",
    "amqp-ws",
    "sse",
    "ws",
    "pusher",
    "http",
    "messagex",
    "jobs",
    "mqtt",
    "gateways",
];
/// The groups whose clients follow `--body-bytes`.
const SIZED_GROUPS: [&str; 14] = [
    "amqp",
    "amqp-ws",
    "sse",
    "ws",
    "pusher",
    "http",
    "a2a-stream",
    "messagex",
    "eventmesh",
    "jobs",
    "cluster",
    "gateways",
    "recover",
    "compact",
];

#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) peer: Option<String>,
    /// Other framegate binaries, which alternate with the one under test.
    baselines: Vec<Binary>,
    pub(crate) quick: bool,
    /// Runs only the workloads whose name contains this string.
    pub(crate) only: Option<String>,
    /// Overrides the subscriber counts.
    pub(crate) subscribers: Option<u64>,
    /// Overrides the maximum number of events in flight.
    pub(crate) window: Option<u64>,
    /// Overrides the number of messages, jobs or sessions.
    pub(crate) count: Option<u64>,
    /// Overrides the size of the bodies that are otherwise 256 bytes long.
    pub(crate) body_bytes: Option<u64>,
    seconds: Option<u64>,
    runs: Option<u64>,
}

impl Options {
    /// Returns the group and its options.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> Result<(String, Self), String> {
        let mut group = None;
        let mut options = Self::default();
        while let Some(argument) = arguments.next() {
            let mut text = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
            let mut number = |max: u64| {
                let text = text()?;
                let number = u64::from_str(&text).ok().filter(|number| (1..=max).contains(number));
                number.ok_or_else(|| format!("invalid {argument} {text:?}: expected 1 to {max}"))
            };
            match argument.as_str() {
                "--peer" => options.peer = Some(text()?),
                "--baseline" => options.baselines.push(Binary::baseline(text()?)?),
                "--quick" => options.quick = true,
                "--only" => options.only = Some(text()?),
                "--subscribers" => options.subscribers = Some(number(100_000)?),
                "--window" => options.window = Some(number(1_000_000)?),
                "--count" => options.count = Some(number(1_000_000_000)?),
                "--body-bytes" => options.body_bytes = Some(number(BODY_BYTES_MAX)?),
                "--seconds" => options.seconds = Some(number(PERFTEST_SECONDS_MAX)?),
                "--runs" => options.runs = Some(number(100)?),
                name if group.is_none() && !name.starts_with('-') => group = Some(argument),
                _ => return Err(format!("unexpected argument {argument:?}")),
            }
        }
        let group = group.ok_or("no group given")?;
        if let Some(bytes) = options.body_bytes.filter(|bytes| *bytes < BODY_BYTES_MIN) {
            return Err(format!("invalid --body-bytes {bytes}: expected at least {BODY_BYTES_MIN}"));
        }
        if options.body_bytes.is_some() && !SIZED_GROUPS.contains(&group.as_str()) {
            return Err(format!("the group {group} does not take --body-bytes"));
        }
        let is_timed = TIMED_GROUPS.contains(&group.as_str());
        if options.seconds.is_some() && !is_timed {
            return Err(format!("the group {group} does not take --seconds"));
        }
        if let Some(seconds) = options.seconds.filter(|seconds| *seconds > SECONDS_MAX && group != "perftest")
        {
            return Err(format!(
                "invalid --seconds {seconds}: expected 1 to {SECONDS_MAX} for the group {group}"
            ));
        }
        let alternates = ["idle", "reconnect"].contains(&group.as_str())
            || (is_timed && !["messagex", "pusher"].contains(&group.as_str()));
        if !options.baselines.is_empty() && !alternates {
            return Err(format!("the group {group} does not take --baseline"));
        }
        if options.runs.is_some()
            && !is_timed
            && !["cluster", "kafka", "ordered", "reconnect", "scaling", "stomp"].contains(&group.as_str())
        {
            return Err(format!("the group {group} does not take --runs"));
        }
        Ok((group, options))
    }

    /// Returns the binary under test, followed by the baselines.
    pub(crate) fn binaries(&self) -> impl Iterator<Item = Binary> {
        std::iter::once(Binary::UNDER_TEST).chain(self.baselines.iter().copied())
    }

    /// Returns the length of one run.
    pub(crate) fn duration(&self, default_seconds: u64) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(if self.quick { 1 } else { default_seconds }))
    }

    /// Returns the number of runs per server.
    pub(crate) fn runs(&self) -> usize {
        self.runs.unwrap_or(if self.quick { 1 } else { 3 }) as usize
    }

    /// Returns whether `--only`, which may list alternatives separated by `|`, selects a workload.
    pub(crate) fn selects(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.split('|').any(|part| name.contains(part)))
    }

    /// Returns whether a peer was requested. Fails unless it is one of `supported`.
    pub(crate) fn has_peer(&self, supported: &[&str]) -> io::Result<bool> {
        match self.peer.as_deref() {
            Some(peer) if !supported.contains(&peer) => {
                let expected = if supported.is_empty() { "none".to_owned() } else { supported.join(" or ") };
                Err(io::Error::other(format!("invalid peer {peer:?}: expected {expected}")))
            }
            peer => Ok(peer.is_some()),
        }
    }
}
