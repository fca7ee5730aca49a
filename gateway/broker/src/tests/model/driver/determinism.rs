//! Replaying a log yields the same state regardless of connections, time, read size and the number of
//! restarts.

use framegate_storage::{Lsn, Pos};

use super::BUDGETS;
use super::commands::{Generator, ModelCommand};
use super::simulation::Simulation;
use crate::record::Reader;
use crate::shard::log::recovery;
use crate::state::{RecordLocation, State};

const COMMANDS_PER_RUN: usize = 1500;

/// Replays the log one block at a time and returns the state hash.
fn block_by_block_hash(simulation: &Simulation) -> u64 {
    let store = &simulation.rig.store;
    let shard = simulation.rig.claim.shard;
    let mut state = State::default();
    let mut from = Pos(0);
    while let Some(block) = store.read(shard, from, 1).expect("read failed").into_iter().next() {
        from = store.next_pos(shard, block.pos).expect("no next position");
        let mut reader = Reader::new(&block.records);
        let mut lsn = block.first.0;
        while let Some(record) = reader.next(&state).expect("invalid record") {
            if let Some(record) = record {
                state.apply(record, RecordLocation { lsn: Lsn(lsn), block: block.pos.0, logged: true });
            }
            lsn += 1;
        }
    }
    state.content_hash()
}

fn replayed_hash(simulation: &Simulation) -> u64 {
    recovery::load(&*simulation.rig.store, simulation.rig.claim.shard)
        .expect("replay failed")
        .state
        .content_hash()
}

#[test]
fn replay_is_deterministic() {
    for seed in 900..904 {
        let mut generator = Generator::new(seed);
        let mut simulation = Simulation::new(BUDGETS[(seed % 4) as usize]).expect("start failed");
        for index in 0..COMMANDS_PER_RUN {
            let command = generator.command();
            simulation.step(&command).unwrap_or_else(|error| panic!("seed {seed}, command {index}: {error}"));
            if index % 100 == 99 {
                simulation.step(&ModelCommand::MakeDurable(u64::MAX)).expect("write failed");
                while simulation.rig.store.waiting() > 0 {
                    simulation.step(&ModelCommand::MakeDurable(u64::MAX)).expect("write failed");
                }
                assert_eq!(
                    replayed_hash(&simulation),
                    simulation.rig.shard.logged().content_hash(),
                    "seed {seed}, command {index}"
                );
            }
        }
        simulation.step(&ModelCommand::PowerFailure).expect("restart failed");
        let expected = replayed_hash(&simulation);
        assert_eq!(replayed_hash(&simulation), expected, "seed {seed}: second replay differs");
        assert_eq!(block_by_block_hash(&simulation), expected, "seed {seed}: block-by-block replay differs");
        // Run more commands without releasing their blocks, so that the log stays unchanged.
        for restart in 1..5 {
            let mut generator = Generator::new(seed * 100 + restart);
            for _ in 0..40 * restart {
                let command = generator.command();
                let changes_log = matches!(
                    command,
                    ModelCommand::MakeDurable(_)
                        | ModelCommand::Stop
                        | ModelCommand::Kill
                        | ModelCommand::PowerFailure
                );
                if !changes_log {
                    simulation
                        .step(&command)
                        .unwrap_or_else(|error| panic!("seed {seed}, {command:?}: {error}"));
                }
            }
            simulation.step(&ModelCommand::Kill).expect("restart failed");
            assert_eq!(
                replayed_hash(&simulation),
                expected,
                "seed {seed}: state differs after restart {restart}"
            );
        }
    }
}
