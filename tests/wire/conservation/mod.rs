//! A seeded black-box test that accounts for every confirmed message from the clients' side.
//!
//! Each step acts on the server and records in the [ledger] what the documented rules make of it. After each
//! step, every queue, topic and group must hold exactly what the ledger says, and the queues must have counted
//! exactly the messages that they have discarded. [`defaults`] is the mode with default settings.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `CONSERVATION_SEED` | Selects the steps. The instant of a kill is not reproducible. |
//! | `CONSERVATION_SECONDS` | Runs for this long instead of a fixed number of rounds. |
//! | `CONSERVATION_STEPS` | Runs only these steps, separated by commas. |
//! | `CONSERVATION_BINARY` | The server to test. It must link `docs/examples/lines.rs` and `harness/stateful.rs`. |

mod consumers;
mod defaults;
mod ledger;
mod publishers;
pub(crate) mod server;
mod steps;
mod world;

use std::env;
use std::time::Instant;

use rand::seq::SliceRandom as _;

use self::consumers::CONSUMERS;
use self::publishers::PUBLISHERS;
use self::steps::{STEPS, Step};
use self::world::World;

const DEFAULT_ROUNDS: u64 = 2;

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("invalid {variable} {text:?}: expected an integer")))
}

fn selected_steps() -> Vec<&'static Step> {
    let Ok(names) = env::var("CONSERVATION_STEPS") else { return STEPS.iter().collect() };
    let find = |name| STEPS.iter().find(|step| step.name == name);
    names.split(',').map(|name| find(name).unwrap_or_else(|| panic!("unknown step {name:?}"))).collect()
}

/// Names the step that is running if the test fails.
struct Running(u64, &'static str);

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("conservation: failed in step {} ({})", self.0, self.1);
        }
    }
}

#[test]
fn every_confirmed_message_is_accounted_for() {
    let seed = number("CONSERVATION_SEED").unwrap_or(1);
    let seconds = number("CONSERVATION_SECONDS");
    println!("conservation: CONSERVATION_SEED={seed}");
    let selected = selected_steps();
    // A round is a shuffled deck, so that even a short run reaches every step.
    let mut deck: Vec<&Step> =
        selected.iter().flat_map(|&step| std::iter::repeat_n(step, step.per_round)).collect();
    let mut world = World::new(seed);
    let started = Instant::now();
    let mut steps = 0;
    for round in 1.. {
        deck.shuffle(&mut world.rng);
        for step in &deck {
            steps += 1;
            let _running = Running(steps, step.name);
            let process = world.server.gateway().pid();
            let balance = world.discards_beyond_ledger();
            (step.run)(&mut world);
            world.audit_all();
            if world.server.gateway().pid() == process {
                assert_eq!(world.discards_beyond_ledger(), balance, "the counts of discarded messages");
            }
            world.shorten_backlogs();
            world.totals.add("steps", step.name, 1);
        }
        if seconds.map_or(round == DEFAULT_ROUNDS, |seconds| started.elapsed().as_secs() >= seconds) {
            break;
        }
    }
    world.drain_all();
    world.server.assert_no_broken_invariant();
    println!(
        "conservation: seed {seed}, {steps} steps in {} s\n{}",
        started.elapsed().as_secs(),
        world.totals
    );

    let assert_counted = |table, name| assert!(world.totals.get(table, name) > 0, "no {table}: {name}");
    selected.iter().for_each(|step| assert_counted("steps", step.name));
    if selected.len() == STEPS.len() {
        assert!(world.server.has_exported_spans());
        PUBLISHERS.iter().for_each(|publisher| assert_counted("confirmed", publisher.name));
        CONSUMERS.iter().for_each(|consumer| assert_counted("received", consumer.name));
    }
}
