//! Replaying a log yields the same state regardless of connections, time, read size and the number of
//! restarts.

use framegate_storage::{Lsn, Pos};

use super::ROOMS;
use super::commands::{ModelCommand, Random};
use super::life::Life;
use crate::record::Reader;
use crate::shard::log::recovery;
use crate::state::{At, State};

const COMMANDS_PER_RUN: usize = 1500;

/// Replays the log one block at a time and returns the state hash.
fn block_by_block(life: &Life) -> u64 {
    let (store, shard) = (&life.rig.store, life.rig.claim.shard);
    let mut state = State::default();
    let mut from = Pos(0);
    while let Some(block) = store.read(shard, from, 1).expect("read").into_iter().next() {
        from = store.next_pos(shard, block.pos).expect("a position");
        let mut reader = Reader::new(&block.records);
        let mut lsn = block.first.0;
        while let Some(record) = reader.next(&state).expect("a record") {
            if let Some(record) = record {
                state.apply(record, At { lsn: Lsn(lsn), block: block.pos.0, logged: true });
            }
            lsn += 1;
        }
    }
    state.content_hash()
}

fn replayed_hash(life: &Life) -> u64 {
    recovery::load(&*life.rig.store, life.rig.claim.shard).expect("replayed").state.content_hash()
}

#[test]
fn replay_is_deterministic() {
    for seed in 900..904 {
        let mut random = Random::new(seed);
        let mut life = Life::new(ROOMS[(seed % 4) as usize]).expect("started");
        for at in 0..COMMANDS_PER_RUN {
            let command = random.command();
            life.step(&command).unwrap_or_else(|error| panic!("seed {seed}, command {at}: {error}"));
            if at % 100 == 99 {
                life.step(&ModelCommand::Release(u64::MAX)).expect("written");
                while life.rig.store.waiting() > 0 {
                    life.step(&ModelCommand::Release(u64::MAX)).expect("written");
                }
                assert_eq!(
                    replayed_hash(&life),
                    life.rig.core.durable().content_hash(),
                    "seed {seed}, command {at}"
                );
            }
        }
        life.step(&ModelCommand::Cut).expect("restarted");
        let expected = replayed_hash(&life);
        assert_eq!(replayed_hash(&life), expected, "seed {seed}: the second time");
        assert_eq!(block_by_block(&life), expected, "seed {seed}: block by block");
        // Run more commands without releasing their blocks, so that the log stays unchanged.
        for restart in 1..5 {
            let mut random = Random::new(seed * 100 + restart);
            for _ in 0..40 * restart {
                let command = random.command();
                let writes = matches!(
                    command,
                    ModelCommand::Release(_) | ModelCommand::Stop | ModelCommand::Kill | ModelCommand::Cut
                );
                if !writes {
                    life.step(&command).unwrap_or_else(|error| panic!("seed {seed}, {command:?}: {error}"));
                }
            }
            life.step(&ModelCommand::Kill).expect("restarted");
            assert_eq!(replayed_hash(&life), expected, "seed {seed}: after {restart} more starts");
        }
    }
}
