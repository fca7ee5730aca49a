//! Checks during random runs that a snapshot equals the state, and that clients cannot observe relocation.
//!
//! Relocation is the step of compaction that appends live message bodies to the log again.

use framegate_frame::{Frame, Limits as FrameLimits};
use framegate_storage::ShardId;

use super::BUDGETS;
use super::commands::{Generator, ModelCommand};
use super::simulation::Simulation;
use crate::shard::log::recovery::{load, load_pages};
use crate::shard::log::segment_usage::LiveBody;
use crate::state::Export;

/// The number of commands per run.
const COMMANDS: usize = 900;

/// Makes all pending blocks durable.
fn make_all_durable(simulation: &mut Simulation) {
    simulation.step(&ModelCommand::MakeDurable(u64::MAX)).expect("write failed");
    while simulation.rig.store.waiting() > 0 {
        simulation.step(&ModelCommand::MakeDurable(u64::MAX)).expect("write failed");
    }
}

/// Relocates every third body, starting at index `skip`, while the shard is otherwise idle.
fn relocate_some(simulation: &mut Simulation, skip: usize) {
    let mut bodies = Vec::new();
    for frozen in [simulation.rig.shard.logged().freeze(), simulation.rig.shard.log().volatile().freeze()] {
        frozen.bodies(&mut |owner, body| bodies.push(LiveBody { owner, body }));
    }
    bodies.sort_by_key(|live| (live.body.block, live.body.offset));
    simulation.rig.shard.start_relocation(bodies.into_iter().skip(skip).step_by(3).collect());
    while simulation.rig.shard.is_relocating() {
        simulation.step(&ModelCommand::Wait(1)).expect("the wait command failed");
        std::thread::yield_now();
    }
}

#[test]
fn snapshots_match_the_state_and_relocation_preserves_bodies() {
    let mut compared = 0;
    let mut relocated = 0;
    for seed in 700..704 {
        let mut generator = Generator::new(seed);
        let mut simulation = Simulation::new(BUDGETS[(seed % 4) as usize]).expect("start failed");
        for index in 0..COMMANDS {
            let command = generator.command();
            if let Err(error) = simulation.step(&command) {
                panic!(
                    "seed {seed}, command {index} {command:?}: {error}\n{}",
                    simulation.model.describe_queues()
                );
            }
            // Compare the states after every 60th command, and relocate bodies before every third comparison.
            if index % 60 != 59 {
                continue;
            }
            make_all_durable(&mut simulation);
            if index % 180 == 179 {
                relocate_some(&mut simulation, index % 3);
                make_all_durable(&mut simulation);
                let metrics = &simulation.rig.shared().metrics;
                relocated += metrics.relocated_bodies.load(std::sync::atomic::Ordering::Relaxed);
            }
            let shard = &simulation.rig.shard;
            let replayed_hash =
                load(&*simulation.rig.store, ShardId(0)).expect("recovery failed").state.content_hash();
            assert_eq!(
                replayed_hash,
                shard.logged().content_hash(),
                "seed {seed}, command {index}: replayed state differs"
            );
            let frozen = shard.logged().freeze();
            frozen.bodies(&mut |owner, body| {
                let read = simulation
                    .rig
                    .store
                    .fetch(ShardId(0), &[body])
                    .remove(0)
                    .expect("a live body is missing");
                assert!(Frame::parse(read, &FrameLimits::GATEWAY).is_ok(), "{owner:?} is not a valid frame");
            });
            if !shard.has_work() {
                let state = load_pages(Export::new(frozen, 7)).expect("invalid snapshot").state;
                assert_eq!(
                    state.content_hash(),
                    shard.logged().content_hash(),
                    "seed {seed}, command {index}"
                );
                compared += 1;
            }
        }
    }
    assert!(
        compared > 30 && relocated > 50,
        "only {compared} snapshots compared and {relocated} bodies relocated"
    );
}
