//! Drives the shard and the model with the same random commands.
//!
//! `MODEL_COMMANDS` sets the number of commands, `MODEL_SEED` the first seed, and `MODEL_ID_SEED` the seed of the
//! shard's ids and retry jitter. On a mismatch, the driver shrinks the sequence and prints the seed, the last
//! commands and the difference.

mod commands;
mod compare;
mod crashes;
mod determinism;
mod flows;
mod groups;
mod job_checks;
mod jobs;
mod policies;
mod queries;
mod rare_cases;
mod requests;
mod restored;
mod routes;
mod simulation;
mod snapshots;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use commands::{Generator, ModelCommand};
pub(crate) use compare::text;
use simulation::{Budget, Simulation};

/// The number of commands generated from each seed.
const COMMANDS_PER_RUN: usize = 2500;
/// The default total number of commands.
const COMMANDS: usize = 100_000;
/// The smallest total number of commands that covers the common cases of routes.
const QUICK_COMMANDS: usize = 10_000;
/// The number of commands in a failure report.
const REPORTED_COMMANDS: usize = 30;
/// The maximum number of reruns while shrinking a failure.
const SHRINK_ATTEMPTS: usize = 100;

/// The memory budgets from which each seed picks one: unconstrained (listed twice, to be more likely), a
/// small body cache, and a small delivery window.
const BUDGETS: [Budget; 4] = [
    Budget { cache_bytes: 1 << 30, window_bytes: 1 << 40 },
    Budget { cache_bytes: 1 << 30, window_bytes: 1 << 40 },
    Budget { cache_bytes: 3000, window_bytes: 1 << 40 },
    Budget { cache_bytes: 1 << 30, window_bytes: 1500 },
];

/// How often each command or outcome occurred, by label.
type Coverage = BTreeMap<&'static str, u64>;

/// Runs commands until one fails. The error is that command's index and the mismatch.
fn run(budget: Budget, commands: &[ModelCommand]) -> Result<Coverage, (usize, String)> {
    let mut simulation = Simulation::new(budget).map_err(|error| (0, error))?;
    for (index, command) in commands.iter().enumerate() {
        let step = simulation.step(command);
        step.map_err(|error| {
            (index, format!("{error}\nthe model has\n{}", simulation.model.describe_queues()))
        })?;
    }
    Ok(simulation.model.coverage)
}

/// Removes commands that are not needed to reproduce a failure.
fn shrink(budget: Budget, commands: Vec<ModelCommand>) -> (Vec<ModelCommand>, String) {
    let mut shortest = commands;
    let mut error = String::new();
    let mut chunk = shortest.len().div_ceil(2);
    let mut attempts = 0;
    loop {
        let mut index = 0;
        while index < shortest.len() && attempts < SHRINK_ATTEMPTS {
            attempts += 1;
            let mut shorter = shortest.clone();
            shorter.drain(index..(index + chunk).min(shortest.len()));
            match run(budget, &shorter) {
                Err((last, reason)) => {
                    shorter.truncate(last + 1);
                    shortest = shorter;
                    error = reason;
                }
                Ok(_) => index += chunk,
            }
        }
        if chunk == 1 || attempts >= SHRINK_ATTEMPTS {
            return (shortest, error);
        }
        chunk = chunk.div_ceil(2);
    }
}

/// Runs `count` random commands. `failed` is shared by all seeds, so that those after a failure are skipped.
fn run_seed(
    seed: u64,
    mut generator: Generator,
    count: usize,
    failed: &AtomicBool,
) -> Result<Coverage, String> {
    let budget = BUDGETS[generator.below(BUDGETS.len() as u64) as usize];
    let commands: Vec<ModelCommand> = (0..count).map(|_| generator.command()).collect();

    if failed.load(Ordering::Relaxed) {
        return Ok(Coverage::new());
    }
    run(budget, &commands).map_err(|(index, error)| {
        // Shrink only the first failure.
        if failed.swap(true, Ordering::Relaxed) {
            return format!("MODEL_SEED={seed} failed at command {index} ({budget:?}): {error}");
        }
        let format_commands = |commands: &[ModelCommand]| {
            let last = &commands[commands.len().saturating_sub(REPORTED_COMMANDS)..];
            last.iter().map(|c| format!("  {c:?}\n")).collect::<String>()
        };
        println!(
            "MODEL_SEED={seed} failed at command {index}: {error}\n{}shrinking",
            format_commands(&commands[..=index])
        );
        let (shrunk, shortest_error) = shrink(budget, commands[..=index].to_vec());
        format!(
            "MODEL_SEED={seed} failed at command {index} ({budget:?}): {error}\nlast commands:\n{}shortened to {}: \
             {shortest_error}\n{}",
            format_commands(&commands[..=index]),
            shrunk.len(),
            format_commands(&shrunk),
        )
    })
}

fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// The commands and outcomes that a full run must cover.
const REQUIRED_COVERAGE: &[&str] = &[
    "acked in a group",
    "acked",
    "atomic request committed",
    "atomic request refused",
    "atomic",
    "auto-delete queue deleted",
    "bind",
    "browse",
    "browsed while leased",
    "browsed",
    "cancel",
    "cancelled",
    "child added",
    "child attached",
    "child detached",
    "child failure ignored",
    "child failure not propagated",
    "child failure propagated",
    "child removed",
    "completed job evicted",
    "completed job restored",
    "confirmed",
    "conflict",
    "consume",
    "consumer exists",
    "credit",
    "cumulative confirm",
    "dead-letter cycle",
    "dead-lettered",
    "declare a group",
    "declare a queue",
    "declare a server-named queue",
    "declare a topic",
    "declare an exchange",
    "delay elapsed",
    "delayed message routed",
    "delete a group",
    "delete a queue",
    "delete a topic",
    "delete an exchange",
    "delivered",
    "delivery limit exceeded",
    "dependent job restored",
    "disconnect",
    "done",
    "duplicate job key",
    "duplicate publish",
    "empty group pull",
    "empty pull",
    "event dead-lettered",
    "event dead-lettered at the age limit",
    "event dropped without a dead-letter topic",
    "event removed by retention",
    "event replayed",
    "event routed by binding",
    "events matched no filter",
    "exclusive queue deleted",
    "existing job not imported",
    "expired",
    "extended in a group",
    "extended",
    "failed dependency removed",
    "failed in a group",
    "failed job restored",
    "fetch",
    "filtered event delivered",
    "finished jobs retried",
    "flow created",
    "flow rolled back",
    "group event delivered",
    "group event redelivered",
    "group event refused",
    "group events expired",
    "group lease expired",
    "group leases requeued",
    "group lost events to retention",
    "grouped job delivered",
    "head dropped on overflow",
    "event removed by a client",
    "group skipped a removed event",
    "history minute closed",
    "history",
    "idle topic deleted",
    "in use",
    "inequivalent",
    "job completed",
    "job created",
    "job data changed",
    "job delayed",
    "job event received",
    "job failed permanently",
    "job group full",
    "job group limits changed",
    "job replaced",
    "job request",
    "job resumed",
    "job settled by a consumer",
    "job statistics queried",
    "job suspended",
    "job wait resolved",
    "jobs listed",
    "jobs pulled",
    "join a group",
    "key reported as blocked",
    "kill",
    "lease expired",
    "leases requeued on disconnect",
    "live-only event received",
    "lock expired",
    "lock renewed",
    "locked",
    "loss notice received",
    "make durable",
    "message converted to a job",
    "message held by a delayed exchange",
    "multi-minute history queried",
    "nested dead letter dropped",
    "not empty",
    "not found",
    "ordered event delivered",
    "ordered event passed a busy key",
    "overflow rejected",
    "parent continued after child failure",
    "passive declare",
    "pool credit",
    "power failure",
    "publish refused",
    "publish",
    "published",
    "pull from a group",
    "pull on a deleted queue",
    "pulled from a group",
    "pulled",
    "purge",
    "queue created by publish",
    "queue full",
    "queue name generated",
    "queued job restored",
    "recover",
    "redelivered",
    "rejected in a group",
    "rejected",
    "removed",
    "repeated dead-letter reason",
    "requeued with a delay",
    "requeued",
    "reserved",
    "retained event received",
    "returned",
    "routed by hash",
    "schedule ran",
    "schedule restored",
    "seek",
    "settle a batch",
    "settle in a group",
    "settle",
    "settled",
    "skipped for one consumer",
    "slow member reported",
    "sticky event delivered",
    "stop",
    "subscribe",
    "successor created",
    "successor yielded its key",
    "topic bound",
    "unbind",
    "undeliverable",
    "unknown delivery",
    "unroutable",
    "unsubscribe",
    "unused queue expired",
    "wait for a deadline",
    "wait",
];

/// Runs `commands` commands from consecutive seeds, and returns what they covered.
fn run_seeds(commands: usize, generator: fn(u64) -> Generator) -> Coverage {
    let first_seed = env_number("MODEL_SEED", 1);
    let seeds: Vec<u64> = (0..commands.div_ceil(COMMANDS_PER_RUN) as u64).map(|n| first_seed + n).collect();
    let failed = AtomicBool::new(false);
    let run = |seeds: Vec<u64>| {
        seeds
            .into_iter()
            .map(|seed| run_seed(seed, generator(seed), COMMANDS_PER_RUN.min(commands), &failed))
            .collect::<Vec<_>>()
    };
    let results: Vec<_> = std::thread::scope(|scope| {
        let halves: Vec<Vec<u64>> =
            [0, 1].map(|half| seeds.iter().copied().filter(|s| s % 2 == half).collect()).into();
        let threads: Vec<_> = halves.into_iter().map(|half| scope.spawn(|| run(half))).collect();
        threads.into_iter().flat_map(|t| t.join().expect("thread panicked")).collect()
    });
    let mut coverage = Coverage::new();
    for result in results {
        for (label, count) in result.unwrap_or_else(|error| panic!("{error}")) {
            *coverage.entry(label).or_default() += count;
        }
    }
    println!("{coverage:?}");
    coverage
}

#[track_caller]
fn assert_covered(coverage: &Coverage, required: &[&str]) {
    let missing: Vec<_> = required.iter().filter(|label| !coverage.contains_key(**label)).collect();
    assert!(missing.is_empty(), "not covered: {missing:?}, but only {coverage:?}");
}

/// Lets an event reach the age limit of the topic `short` while its group `aged` has not settled it. Random commands
/// do that about once in 100,000.
fn age_limit_commands() -> Vec<ModelCommand> {
    let event =
        commands::Message { target: 0, key: 6, flags: 1, ttl_ms: None, delay_ms: 0, dedup: None, size: 0 };
    vec![
        ModelCommand::DeclareTopic { peer: 0, topic: 2, mismatch: false },
        ModelCommand::Group(0, groups::GroupCommand::Declare { group: 5, start: 2, at: 0, mismatch: false }),
        ModelCommand::Publish(0, vec![event]),
        ModelCommand::MakeDurable(u64::MAX),
        ModelCommand::Wait(5000),
        ModelCommand::MakeDurable(u64::MAX),
        // The first sweep only starts to read the event's body.
        ModelCommand::Wait(2000),
        ModelCommand::MakeDurable(u64::MAX),
        ModelCommand::Wait(2000),
    ]
}

#[test]
fn shard_matches_the_model_for_random_commands() {
    let commands = env_number("MODEL_COMMANDS", COMMANDS as u64) as usize;
    let mut coverage = run(BUDGETS[0], &age_limit_commands()).expect("the shard matches the model");
    assert_covered(&coverage, &["event dead-lettered at the age limit"]);
    coverage.extend(run_seeds(commands, Generator::new));
    if commands >= COMMANDS {
        assert_covered(&coverage, REQUIRED_COVERAGE);
    }
}

#[test]
fn shard_matches_the_model_for_routes_moves_and_policies() {
    let commands = env_number("MODEL_COMMANDS", COMMANDS as u64) as usize;
    let coverage = run_seeds(commands, Generator::with_routes);
    if commands >= QUICK_COMMANDS {
        assert_covered(&coverage, routes::REQUIRED_COVERAGE);
    }
    if commands >= COMMANDS {
        assert_covered(&coverage, routes::RARE_COVERAGE);
    }
}
