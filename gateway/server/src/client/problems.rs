//! `framegate problems`: why messages were refused or discarded, and what is stuck.

use std::collections::BTreeMap;

use clap::Args;
use framegate_adaptor_api::util::now_ms;
use framegate_management::internal::RecentProblem;
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, flag};
use super::api::with_query;
use super::input::{parse_keyword, parse_ms};
use super::output::Format::Time;
use super::output::{counted, escape, field};
use super::reply::{Paging, decode, decode_all, rows};
use crate::exit::{Exit, FatalError};
use crate::terminal;

/// How far back `framegate status` looks.
const STATUS_WINDOW_MINUTES: u64 = 15;

#[derive(Debug, Args)]
pub(crate) struct ProblemsArgs {
    /// Show only the problems whose destination, key, message id, user or client contains this text.
    text: Option<String>,
    /// Show only one reason, such as unroutable, expired or write_forbidden.
    #[arg(long, value_parser = parse_keyword)]
    reason: Option<String>,
    /// Show only what has happened within this time, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    since: Option<u64>,
    /// Show every vhost that the user may access.
    #[arg(long, conflicts_with = "vhost")]
    all_vhosts: bool,
    /// Show at most N problems.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    max: u32,
    #[command(flatten)]
    target: VhostTarget,
}

pub(super) fn problems(args: &ProblemsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let since_ms = args.since.map(|age_ms| now_ms().saturating_sub(age_ms).to_string());
    let query = [
        ("search", args.text.as_deref()),
        ("reason", args.reason.as_deref()),
        ("since_ms", since_ms.as_deref()),
        ("all_vhosts", flag(args.all_vhosts)),
    ];
    let response = admin.get(&with_query(&format!("problems?max={}", args.max), &query))?;
    if let Some(text) = args.text.as_deref().filter(|_| rows(&response).is_empty()) {
        warn_of_slashes(text);
    }
    admin.print(&response, || {
        let problems: Vec<RecentProblem> = decode_all(rows(&response))?;
        let total = decode::<Paging>(&response)?.total.unwrap_or(0);
        let mut lines: Vec<_> =
            problems.iter().flat_map(|problem| format_problem(problem, args.all_vhosts)).collect();
        let note = if total > problems.len() as u64 { "; raise --max to see them all" } else { "" };
        lines.push(counted(total, "problem") + note);
        Ok(lines)
    })
}

/// Shows the form that a name needs if it looks like an MQTT topic.
pub(super) fn warn_of_slashes(name: &str) {
    if name.contains('/') && !name.contains('.') {
        let topic = escape(&name.replace('/', "."));
        terminal::warn(format!("a device's topic has dots in place of slashes here: {topic}"));
    }
}

fn format_problem(problem: &RecentProblem, names_vhost: bool) -> Vec<String> {
    let time = |ms: u64| Time.apply(&json!(ms));
    let mut heading =
        format!("{}  {}  {}", time(problem.last_ms), escape(&problem.reason), destination(problem));
    if names_vhost {
        heading += &format!(" in vhost {:?}", problem.vhost);
    }
    let count = (problem.count > 1).then(|| format!("{} since {}", problem.count, time(problem.first_ms)));
    let members = [
        ("count", count.as_ref()),
        ("key", problem.key.as_ref()),
        ("message id", problem.message_id.as_ref()),
        ("user", problem.user.as_ref()),
        ("client", problem.client.as_ref()),
        ("client id", problem.client_id.as_ref()),
        ("detail", problem.detail.as_ref()),
        ("remedy", Some(&problem.remedy)),
    ];
    let members =
        members.into_iter().filter_map(|(label, value)| Some(format!("  {label:<11} {}", escape(value?))));
    [heading].into_iter().chain(members).chain([String::new()]).collect()
}

fn destination(problem: &RecentProblem) -> String {
    match (problem.kind.as_str(), problem.destination.as_str()) {
        ("exchange", "") => "the default exchange".to_owned(),
        (kind, "") => escape(kind),
        (kind, name) => format!("{} {name:?}", escape(kind)),
    }
}

/// Returns the problems that `framegate status` summarizes, or `None` if they cannot be read.
pub(super) fn read_recent(admin: &Admin) -> Option<Value> {
    let since_ms = now_ms().saturating_sub(STATUS_WINDOW_MINUTES * 60_000);
    admin.get(&format!("problems?since_ms={since_ms}")).ok().map(|list| rows(&list).into())
}

/// Formats one line for each reason, which names its latest destination.
pub(super) fn format_summary(problems: &[RecentProblem]) -> Vec<String> {
    let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
    for problem in problems {
        let places = by_reason.entry(&problem.reason).or_default();
        let place = destination(problem);
        if !places.contains(&place) {
            places.push(place);
        }
    }
    let summary = match problems.len() {
        0 => "0".to_owned(),
        count => format!("{count} in the last {STATUS_WINDOW_MINUTES} minutes; see `framegate problems`"),
    };
    let describe = |(reason, places): (&str, Vec<String>)| {
        let others = if places.len() > 1 { format!(" and {} more", places.len() - 1) } else { String::new() };
        field(&format!("problem {reason}"), &format!("{}{others}", places[0]))
    };
    [field("problems", &summary)].into_iter().chain(by_reason.into_iter().map(describe)).collect()
}
