//! Decides, once per period, whether the publishers of one queue are paced and with which [`Goal`].
//!
//! A paced publish rate says nothing about the publishers' demand. Each decision therefore compares the
//! consumers' current rate with the rates of the last period without pacing, and pacing pauses from time to
//! time to measure those again.
//!
//! If consumers take at least half of the publish rate, pacing keeps the backlog short. Slower consumers may only
//! lack the CPU time that the publishers use, which the server cannot see. One period of pacing is therefore a
//! trial: pacing continues only if it makes the consumers a quarter faster.

/// Ready messages up to which a queue is never paced, so that its consumers do not run dry.
pub(super) const BACKLOG_MIN: u64 = 1024;
/// Slower consumers never cause pacing.
const CONSUMED_PER_SECOND_MIN: u64 = 1000;
const PERIOD_MS: u64 = 500;
/// The periods of growth that count as a burst, and the periods without a wait that end an overload.
const BURST_PERIODS: u32 = 4;
/// The periods of growth before pacing resumes. In the first, publishers send what they had buffered.
const RESUME_PERIODS: u32 = 2;
/// The most periods between two attempts to speed up the consumers.
const RETRY_PERIODS_MAX: u32 = 32;
/// The periods after which pacing pauses, and the same while it drains a deep backlog.
const PACED_PERIODS_MAX: u32 = 40;
const DRAINING_PERIODS_MAX: u32 = 120;

/// The current figures of a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QueueLoad {
    pub(crate) ready: u64,
    pub(crate) unacked: u64,
    /// The messages added so far, by all publishers.
    pub(crate) published: u64,
    /// The messages acknowledged so far. Deliveries come in bursts that only fill socket buffers.
    pub(crate) consumed: u64,
}

/// The reason for pacing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// Consumers take most of the publish rate, so a short backlog costs the publishers little.
    Latency,
    /// Consumers take a small share, but may be short of the CPU time that the publishers use.
    Throughput,
}

/// Messages per second during one period.
#[derive(Debug, Clone, Copy)]
struct Rates {
    published: u64,
    consumed: u64,
}

#[derive(Debug)]
enum Mode {
    Free {
        /// The periods in which the backlog grew, less those in which it did not.
        growth: u32,
    },
    Paced {
        goal: Goal,
        unpaced: Rates,
        periods: u32,
        /// The periods that have ended since a publisher last waited.
        calm_periods: u32,
    },
}

#[derive(Debug)]
pub(super) struct Controller {
    mode: Mode,
    /// The growth after which pacing starts.
    patience: u32,
    period_start_ms: u64,
    period_start: QueueLoad,
    /// The consumers' rate in the previous period.
    consumed_per_second: u64,
}

impl Controller {
    pub(super) fn new(load: QueueLoad, now_ms: u64) -> Self {
        Self {
            mode: Mode::Free { growth: 0 },
            patience: BURST_PERIODS,
            period_start_ms: now_ms,
            period_start: load,
            consumed_per_second: 0,
        }
    }

    /// Returns why publishers must be slowed now, if they must. A latency of zero disables pacing.
    pub(super) fn update(&mut self, load: QueueLoad, now_ms: u64, latency_ms: u64) -> Option<Goal> {
        let elapsed_ms = now_ms - self.period_start_ms;
        if elapsed_ms >= u64::from(BURST_PERIODS) * PERIOD_MS || latency_ms == 0 {
            // Nothing was published to a backlog for a while, so the next overload is a new one.
            *self = Self::new(load, now_ms);
        } else if elapsed_ms >= PERIOD_MS {
            let rate = |now: u64, before: u64| now.saturating_sub(before) * 1000 / elapsed_ms;
            let rates = Rates {
                published: rate(load.published, self.period_start.published),
                consumed: rate(load.consumed, self.period_start.consumed),
            };
            self.period_start_ms = now_ms;
            self.period_start = load;
            self.consumed_per_second = rates.consumed;
            self.mode = self.next_mode(rates, load.ready, self.ready_max(load, latency_ms));
        }
        match self.mode {
            Mode::Paced { goal, .. } if load.ready > self.ready_max(load, latency_ms) => Some(goal),
            _ => None,
        }
    }

    /// Records that a publisher has to wait.
    pub(super) fn on_wait(&mut self) {
        if let Mode::Paced { calm_periods, .. } = &mut self.mode {
            *calm_periods = 0;
        }
    }

    /// Returns the ready messages that consumers can take within the latency, after those that they hold.
    fn ready_max(&self, load: QueueLoad, latency_ms: u64) -> u64 {
        let within_latency = self.consumed_per_second.saturating_mul(latency_ms) / 1000;
        within_latency.saturating_sub(load.unacked).max(BACKLOG_MIN)
    }

    fn next_mode(&mut self, rates: Rates, ready: u64, ready_max: u64) -> Mode {
        match self.mode {
            Mode::Free { growth } if rates.published <= rates.consumed || ready <= ready_max => {
                Mode::Free { growth: growth.min(BURST_PERIODS).saturating_sub(1) }
            }
            Mode::Free { growth } => {
                let (goal, patience) = if 2 * rates.consumed >= rates.published {
                    (Goal::Latency, self.patience.min(BURST_PERIODS))
                } else {
                    (Goal::Throughput, self.patience)
                };
                if growth + 1 < patience || rates.consumed < CONSUMED_PER_SECOND_MIN {
                    return Mode::Free { growth: (growth + 1).min(patience) };
                }
                Mode::Paced { goal, unpaced: rates, periods: 0, calm_periods: 0 }
            }
            Mode::Paced { goal, unpaced, periods, calm_periods } => {
                let is_draining = goal == Goal::Latency && ready / 2 > ready_max;
                let periods_max = if is_draining { DRAINING_PERIODS_MAX } else { PACED_PERIODS_MAX };
                self.patience = match next_goal(goal, unpaced, rates.consumed) {
                    // An attempt that did not help is repeated less and less often.
                    None if periods == 0 => (self.patience + RESUME_PERIODS).min(RETRY_PERIODS_MAX),
                    _ if calm_periods >= BURST_PERIODS => BURST_PERIODS,
                    Some(goal) if periods < periods_max => {
                        return Mode::Paced {
                            goal,
                            unpaced,
                            periods: periods + 1,
                            calm_periods: calm_periods + 1,
                        };
                    }
                    _ => RESUME_PERIODS,
                };
                Mode::Free { growth: 0 }
            }
        }
    }
}

/// Returns the goal for consumers that take `consumed` messages per second under pacing, if any is served.
fn next_goal(goal: Goal, unpaced: Rates, consumed: u64) -> Option<Goal> {
    // It takes half of the publish rate to start, and a third to continue, so that noise does not end it.
    let divisor = if goal == Goal::Latency { 3 } else { 2 };
    if consumed < CONSUMED_PER_SECOND_MIN {
        None
    } else if divisor * consumed >= unpaced.published {
        Some(Goal::Latency)
    } else {
        (4 * consumed >= 5 * unpaced.consumed).then_some(Goal::Throughput)
    }
}
