//! Runs the model against a journal on simulated files, with snapshots, compaction, kills and power failures.
//!
//! After each restart, the recovered state and all later effects are validated as usual. `CRASH_SEED` sets
//! the first seed. A seed reproduces the commands only, because thread timing decides which write a crash
//! interrupts.

use std::sync::atomic::Ordering;

use super::BUDGETS;
use super::commands::{Generator, ModelCommand};
use super::simulation::Simulation;
use crate::tests::scenarios::store::Store;

const COMMANDS_PER_RUN: usize = 1500;
const COMMANDS_PER_CRASH: usize = 50;
/// Two of these runs use jobs.
const RUNS: u64 = 7;
/// The further runs with routes, moves and policies.
const ROUTE_RUNS: u64 = 3;
/// Log bytes between snapshots.
const SNAPSHOT_BYTES: u64 = 1000;

#[test]
fn shard_matches_the_model_after_journal_crashes() {
    let first_seed = std::env::var("CRASH_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(300);
    let mut snapshots = 0;
    let mut released = 0;
    let mut relocated = 0;
    let mut coverage = super::Coverage::new();
    for seed in first_seed..first_seed + RUNS + ROUTE_RUNS {
        let mut generator =
            if seed < first_seed + RUNS { Generator::new(seed) } else { Generator::with_routes(seed) };
        let budget = BUDGETS[(seed % BUDGETS.len() as u64) as usize];
        let mut simulation =
            Simulation::with_store(Store::files(), budget, SNAPSHOT_BYTES).expect("start failed");
        for index in 0..COMMANDS_PER_RUN {
            let crash = index % COMMANDS_PER_CRASH == COMMANDS_PER_CRASH - 1;
            let command = match (index / COMMANDS_PER_CRASH) % 4 {
                0 if crash => ModelCommand::Kill,
                3 if crash => ModelCommand::Stop,
                _ if crash => ModelCommand::PowerFailure,
                _ => generator.command(),
            };
            if index % COMMANDS_PER_CRASH == COMMANDS_PER_CRASH / 2 {
                // Otherwise, crashes interrupt nearly every snapshot on a store that is slower than the shard.
                simulation.rig.wait_for_snapshot();
            }
            if matches!(command, ModelCommand::Kill | ModelCommand::PowerFailure | ModelCommand::Stop) {
                let metrics = &simulation.rig.shared().metrics;
                snapshots += metrics.snapshots.load(Ordering::Relaxed);
                released += metrics.extents_released.load(Ordering::Relaxed);
                relocated += metrics.relocated_bodies.load(Ordering::Relaxed);
            }
            simulation.step(&command).unwrap_or_else(|error| {
                panic!(
                    "CRASH_SEED={seed}, command {index} {command:?}: {error}\n{}",
                    simulation.model.describe_queues()
                )
            });
        }
        simulation
            .model
            .coverage
            .into_iter()
            .for_each(|(label, count)| *coverage.entry(label).or_default() += count);
    }
    println!("snapshots {snapshots}, extents released {released}, bodies relocated {relocated}");
    assert!(snapshots > 30 && released > 0, "{snapshots} snapshots, {released} extents released");
    // Check only frequent outcomes. The main model test covers the rest.
    super::assert_covered(&coverage, &["flow created", "job resumed", "grouped job delivered"]);
    super::assert_covered(&coverage, &["forwarded to a queue", "moved", "policy recovered"]);
}
