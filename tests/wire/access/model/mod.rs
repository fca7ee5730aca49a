//! A seeded model test of access over time.
//!
//! The [driver] applies each [step](steps), such as a revocation or a restart, to a server and to a
//! [model](rules) of the manual's rules. It then [probes] new and open connections, and compares the outcomes.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `ACCESS_SEED` | The first seed, 1 by default. A seed selects the steps and the probes. |
//! | `ACCESS_SEEDS` | The number of consecutive seeds to run, 1 by default. |

mod backend;
mod connections;
mod coverage;
mod driver;
mod logins;
mod probes;
mod rules;
mod scenarios;
mod server;
mod steps;

use rand::seq::SliceRandom as _;

use self::driver::Driver;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("invalid {variable} {text:?}: expected an integer")))
}

#[test]
fn access_follows_the_model_while_logins_change() {
    let selected = number("ACCESS_SEED");
    let first = selected.unwrap_or(1);
    for seed in first..first + number("ACCESS_SEEDS").unwrap_or(1) {
        let mut driver = Driver::start(seed);
        // Every seed runs every scenario. They leave their logins, sessions and connections to the later ones.
        let mut deck = scenarios::ALL.to_vec();
        deck.shuffle(&mut driver.rng);
        for scenario in deck {
            scenario(&mut driver);
        }
        println!("access model: seed {seed} passed {} steps", driver.steps_taken());
        // Probes are sampled, so another seed may miss a combination.
        if selected.is_none() && seed == first {
            driver.coverage.assert_complete();
        }
    }
}
