//! Simulates one queue in steps of a millisecond. Rates are in messages per millisecond.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::controller::{BACKLOG_MIN, QueueLoad};
use super::pacer::Pacer;
use crate::limits::{PACING_LATENCY_MS, PENDING_BATCHES_MAX};

/// The messages in one read from a socket.
const BATCH_MAX: u64 = 200;

/// A connection that publishes at `rate`, and buffers a few batches while it is not read.
struct Publisher {
    rate: u64,
    buffered: u64,
    published: u64,
    slots: Arc<Semaphore>,
}

struct Simulation {
    pacer: Pacer,
    load: QueueLoad,
    now_ms: u64,
    latency_ms: u64,
    publishers: Vec<Publisher>,
    /// The rate of publishers that cannot be paced, such as those over HTTP.
    unpaced_rate: u64,
    /// The recent publish rate, times 100.
    pressure: u64,
}

/// What happened during a run.
#[derive(Debug)]
struct Outcome {
    published_per_second: u64,
    consumed_per_second: u64,
    ready_median: u64,
    ready_max: u64,
}

impl Simulation {
    fn new(rates: &[u64]) -> Self {
        let slots = || Arc::new(Semaphore::new(PENDING_BATCHES_MAX));
        let publishers =
            rates.iter().map(|&rate| Publisher { rate, buffered: 0, published: 0, slots: slots() });
        Self {
            pacer: Pacer::new(QueueLoad::default(), 0),
            load: QueueLoad::default(),
            now_ms: 0,
            latency_ms: PACING_LATENCY_MS,
            publishers: publishers.collect(),
            unpaced_rate: 0,
            pressure: 0,
        }
    }

    fn run(&mut self, millis: u64, consumer_rate: u64) -> Outcome {
        self.run_with(millis, |_| consumer_rate)
    }

    fn run_with(&mut self, millis: u64, consumer_rate: impl Fn(&Self) -> u64) -> Outcome {
        let before = self.load;
        let mut ready: Vec<u64> = (0..millis).map(|_| self.step(&consumer_rate)).collect();
        ready.sort_unstable();
        Outcome {
            published_per_second: (self.load.published - before.published) * 1000 / millis,
            consumed_per_second: (self.load.consumed - before.consumed) * 1000 / millis,
            ready_median: ready[ready.len() / 2],
            ready_max: ready[ready.len() - 1],
        }
    }

    fn step(&mut self, consumer_rate: &impl Fn(&Self) -> u64) -> u64 {
        self.now_ms += 1;
        let published_before = self.load.published;
        let consumed = consumer_rate(self).min(self.load.ready);
        let load = &mut self.load;
        load.consumed += consumed;
        load.published += self.unpaced_rate;
        load.ready = load.ready + self.unpaced_rate - consumed;
        if self.pacer.is_holding() {
            self.pacer.release(*load, self.now_ms, self.latency_ms);
        }
        for publisher in &mut self.publishers {
            publisher.buffered = (publisher.buffered + publisher.rate).min(4 * BATCH_MAX);
            while publisher.buffered > 0
                && let Ok(slot) = Arc::clone(&publisher.slots).try_acquire_owned()
            {
                let messages = publisher.buffered.min(BATCH_MAX);
                publisher.buffered -= messages;
                publisher.published += messages;
                load.published += messages;
                load.ready += messages;
                if load.ready > BACKLOG_MIN {
                    drop(self.pacer.on_batch(*load, self.now_ms, self.latency_ms, messages, slot));
                }
            }
        }
        self.pressure = self.pressure * 99 / 100 + load.published - published_before;
        load.ready
    }
}

/// A consumer that takes 70 of 100 messages per millisecond, once the backlog has settled.
fn overloaded() -> Simulation {
    let mut simulation = Simulation::new(&[100]);
    simulation.run(8000, 70);
    simulation
}

/// The backlog that a consumer takes within the default latency, with a tenth to spare. Pacing never aims below
/// [`BACKLOG_MIN`].
fn backlog_max(consumer_rate: u64) -> u64 {
    (consumer_rate * PACING_LATENCY_MS * 11 / 10).max(BACKLOG_MIN)
}

#[test]
fn a_burst_of_two_seconds_is_absorbed_whatever_the_consumers_take() {
    for consumer_rate in [0, 2, 50, 200] {
        let outcome = Simulation::new(&[250]).run(1990, consumer_rate);
        assert_eq!(outcome.published_per_second, 250_000, "{consumer_rate}");
    }
}

#[test]
fn a_long_flood_beside_a_slow_consumer_keeps_most_of_its_rate() {
    for (millis, share_min) in [(2500, 80), (6000, 80), (60_000, 92)] {
        let outcome = Simulation::new(&[250]).run(millis, 2);
        assert!(outcome.published_per_second >= 2500 * share_min, "{millis}: {outcome:?}");
    }
}

#[test]
fn consumers_that_take_most_of_the_rate_get_a_short_backlog_and_never_idle() {
    for (rates, consumer_rate) in [(&[100][..], 70), (&[75], 70), (&[10; 10], 70), (&[15], 10)] {
        let mut simulation = Simulation::new(rates);
        simulation.run(10_000, consumer_rate);
        let outcome = simulation.run(60_000, consumer_rate);
        assert_eq!(outcome.consumed_per_second, consumer_rate * 1000, "{rates:?}");
        let in_slots = (rates.len() * PENDING_BATCHES_MAX) as u64 * BATCH_MAX;
        assert!(outcome.ready_median <= backlog_max(consumer_rate) + in_slots, "{rates:?}: {outcome:?}");
        assert!(outcome.ready_max <= consumer_rate * 1000, "{rates:?}: {outcome:?}");
    }
}

#[test]
fn the_backlog_follows_the_setting_and_includes_unacknowledged_messages() {
    for (latency_ms, unacked, ready) in
        [(1000, 0, 70_000), (1000, 30_000, 40_000), (100, 30_000, BACKLOG_MIN)]
    {
        let mut simulation = Simulation { latency_ms, ..Simulation::new(&[100]) };
        simulation.load.unacked = unacked;
        simulation.run(10_000, 70);
        let outcome = simulation.run(5000, 70);
        assert!(outcome.ready_median.abs_diff(ready) < 1000, "{latency_ms}, {unacked}: {outcome:?}");
        assert_eq!(outcome.consumed_per_second, 70_000);
    }
}

#[test]
fn an_uneven_consumer_does_not_end_pacing() {
    let mut simulation = overloaded();
    // It pauses for a tenth of every 300 ms, and is slower in every other second.
    let outcome = simulation.run_with(60_000, |simulation| match simulation.now_ms {
        now_ms if now_ms % 300 < 30 => 0,
        now_ms if now_ms % 2000 < 1000 => 55,
        _ => 85,
    });
    assert!(outcome.ready_median <= backlog_max(85), "{outcome:?}");
}

#[test]
fn consumers_that_are_short_of_cpu_time_get_it_from_the_publishers() {
    let starved = |simulation: &Simulation| if simulation.pressure > 6000 { 4 } else { 20 };
    let mut simulation = Simulation::new(&[120]);
    simulation.run_with(3000, starved);
    let outcome = simulation.run_with(60_000, starved);
    assert!(outcome.consumed_per_second >= 19_000, "{outcome:?}");
    assert!((25_000..32_000).contains(&outcome.published_per_second), "{outcome:?}");
}

#[test]
fn publishers_regain_their_rate_within_a_second_when_consumers_stop_or_slow_down() {
    for consumer_rate in [0, 2, 20] {
        let mut simulation = overloaded();
        simulation.run(1050, consumer_rate);
        assert_eq!(simulation.run(400, consumer_rate).published_per_second, 100_000, "{consumer_rate}");
    }
}

#[test]
fn consumers_that_speed_up_set_the_new_pace() {
    let mut simulation = overloaded();
    simulation.run(1000, 150);
    assert_eq!(simulation.run(1000, 150).published_per_second, 100_000);

    for latency_ms in [PACING_LATENCY_MS, 200] {
        let mut simulation = Simulation { latency_ms, ..Simulation::new(&[100]) };
        simulation.run(10_000, 2);
        simulation.run(60_000, 80);
        let outcome = simulation.run(10_000, 80);
        let in_slots = PENDING_BATCHES_MAX as u64 * BATCH_MAX;
        assert!(outcome.ready_median <= 80 * latency_ms + in_slots, "{latency_ms}: {outcome:?}");
    }
}

#[test]
fn a_deep_backlog_that_shrinks_does_not_slow_publishers() {
    let mut simulation = Simulation::new(&[45]);
    simulation.load.ready = 5_000_000;
    assert_eq!(simulation.run(10_000, 50).published_per_second, 45_000);
    simulation.publishers[0].rate = 250;
    assert_eq!(simulation.run(1400, 50).published_per_second, 250_000, "a burst is still absorbed");
}

#[test]
fn a_deep_backlog_that_grows_is_drained_at_a_quarter_of_the_consumers_rate() {
    let mut simulation = Simulation::new(&[100]);
    simulation.load.ready = 5_000_000;
    simulation.run(3000, 80);
    let outcome = simulation.run(20_000, 80);
    assert!(outcome.published_per_second.abs_diff(60_000) < 100, "{outcome:?}");
}

#[test]
fn a_rise_in_demand_is_noticed_although_pacing_hides_it() {
    let mut simulation = Simulation::new(&[15]);
    simulation.run(8000, 10);
    simulation.publishers[0].rate = 250;
    simulation.run(20_000, 10);
    let outcome = simulation.run(20_000, 10);
    assert!(outcome.published_per_second > 200_000, "{outcome:?}");
}

#[test]
fn publishers_that_cannot_be_paced_do_not_starve_the_others() {
    let mut simulation = Simulation { unpaced_rate: 60, ..Simulation::new(&[70]) };
    simulation.run(3000, 70);
    let paced_per_second = simulation.run(10_000, 70).published_per_second - 60_000;
    assert!(paced_per_second.abs_diff(52_500) < 200, "{paced_per_second}");
}

#[test]
fn a_slow_publisher_keeps_its_rate_beside_a_paced_one() {
    let mut simulation = Simulation::new(&[100, 1]);
    simulation.run(15_000, 70);
    assert!(simulation.run(1000, 70).published_per_second < 75_000);
    assert!(simulation.publishers[1].published >= 15_990, "{}", simulation.publishers[1].published);
}

#[test]
fn large_batches_do_not_outrun_a_slow_consumer() {
    let mut simulation = Simulation::new(&[3]);
    simulation.run(20_000, 2);
    let outcome = simulation.run(40_000, 2);
    assert!(outcome.ready_median < 2 * BACKLOG_MIN && outcome.consumed_per_second == 2000, "{outcome:?}");
}

#[test]
fn a_slot_is_kept_for_at_most_six_seconds() {
    let mut simulation = Simulation::new(&[100]);
    simulation.run(3000, 70);
    simulation.load.ready += 1_000_000;
    let slots = Arc::new(Semaphore::new(1));
    let load = simulation.load;
    let now_ms = simulation.now_ms;
    let slot = Arc::clone(&slots).try_acquire_owned().expect("a slot");
    assert!(simulation.pacer.on_batch(load, now_ms, PACING_LATENCY_MS, 1_000_000, slot).is_none());
    simulation.run(5999, 70);
    assert_eq!(slots.available_permits(), 0);
    simulation.run(1, 70);
    assert_eq!(slots.available_permits(), 1);
}
