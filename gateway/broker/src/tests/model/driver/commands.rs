//! Driver commands and their random generation.
//!
//! Commands select objects by numbers that are reduced modulo the available choices, so a sequence stays
//! valid when shrinking removes part of it.

use super::groups::GroupCommand;
use super::jobs::JobCommand;
use super::policies::PolicyCommand;
use super::requests::{QUEUES, ROUTED_QUEUE_BASE};
use super::routes::{self, RouteCommand};
use crate::tests::rng::TestRng;
use crate::types::request::Outcome;

/// The queues used by runs with jobs.
const JOB_QUEUES: &[&str] = &["work", "tasks", "work", "tasks", "plain", "volatile"];
/// Sets of interacting queues: dead-letter cycles, and limited queues with their dead-letter targets.
const QUEUE_SETS: [&[&str]; 4] = [
    &["ping", "pong"],
    &["ping", "pong", "a", "dead"],
    &["short", "d.short", "strict", "letters", "d.letters"],
    &["gated", "single", "brief", "limited", "d.brief", "d.limited"],
];

/// The number of connections.
pub(super) const PEERS: u64 = 3;

/// A step of a simulation. The `requests` module maps its numbers to names and deliveries. `peer`, or the
/// leading number of a request variant, selects the connection. `holder` selects the consumer id of a pull,
/// and `mismatch` makes a declaration differ from the usual definition.
#[derive(Debug, Clone)]
pub(super) enum ModelCommand {
    /// A batch of publishes.
    Publish(u64, Vec<Message>),
    /// An atomic request.
    Atomic(u64, Vec<Part>),
    Consume {
        peer: u64,
        consumer: u64,
        queue: u64,
        prefetch: Option<u64>,
        pool: u64,
        options: DeliveryOptions,
        priority: u64,
    },
    Fetch {
        peer: u64,
        holder: u64,
        queue: u64,
        max: u64,
        wait_ms: u64,
        options: DeliveryOptions,
    },
    Cancel {
        peer: u64,
        consumer: u64,
    },
    Credit {
        peer: u64,
        consumer: u64,
        limit: Option<u64>,
    },
    PoolCredit {
        peer: u64,
        pool: u64,
        limit: Option<u64>,
    },
    Settle(u64, Settlement),
    /// Several settlements in one batch.
    SettleBatch(u64, Vec<Settlement>),
    Recover {
        peer: u64,
        consumer: Option<u64>,
    },
    DeclareQueue {
        peer: u64,
        queue: u64,
        mismatch: bool,
    },
    PassiveQueue {
        peer: u64,
        queue: u64,
    },
    DeleteQueue {
        peer: u64,
        queue: u64,
        if_unused: bool,
        if_empty: bool,
    },
    Purge {
        peer: u64,
        queue: u64,
    },
    DeclareExchange {
        peer: u64,
        exchange: u64,
        mismatch: bool,
    },
    DeleteExchange {
        peer: u64,
        exchange: u64,
        if_unused: bool,
    },
    Bind {
        peer: u64,
        binding: Binding,
        unbind: bool,
    },
    DeclareTopic {
        peer: u64,
        topic: u64,
        mismatch: bool,
    },
    DeleteTopic {
        peer: u64,
        topic: u64,
    },
    RemoveEvents {
        topic: u64,
        picks: Vec<u64>,
    },
    Subscribe {
        slot: u64,
        patterns: u64,
        from: u64,
        at: u64,
    },
    Unsubscribe {
        slot: u64,
    },
    Browse {
        peer: u64,
        queue: u64,
        max: u64,
        /// The number of messages to skip.
        after: u64,
    },
    /// Declares a server-named queue and publishes to it.
    DeclareServerNamed(u64, Vec<Message>),
    History {
        topic: u64,
        max: u64,
        from: u64,
        at: u64,
    },
    Job(u64, JobCommand),
    Group(u64, GroupCommand),
    Route(RouteCommand),
    Policy(PolicyCommand),
    /// Advances time by this many milliseconds.
    Wait(u64),
    /// Advances time to the next deadline, or to 1 ms before it if `true`.
    WaitDue(bool),
    /// Makes this many blocks durable.
    MakeDurable(u64),
    /// Drops a connection and opens a new one.
    Disconnect(u64),
    /// A disconnect without a clean close.
    LoseConnection(u64),
    /// Restarts after a clean shutdown.
    Stop,
    Kill,
    PowerFailure,
}

#[derive(Debug, Clone)]
pub(super) struct Message {
    pub(super) target: u64,
    pub(super) key: u64,
    /// Selects persistence, the confirm mode, the priority and other options.
    pub(super) flags: u64,
    pub(super) ttl_ms: Option<u64>,
    pub(super) delay_ms: u64,
    /// The deduplication key and the content hash.
    pub(super) dedup: Option<(u64, u64)>,
    pub(super) size: u64,
}

/// A part of an atomic request.
#[derive(Debug, Clone)]
pub(super) enum Part {
    Publish(Message),
    Settle(Settlement),
}

#[derive(Debug, Clone)]
pub(super) struct DeliveryOptions {
    pub(super) auto_ack: bool,
    pub(super) lease_ms: Option<u64>,
    pub(super) tokens: bool,
    pub(super) exclusive: bool,
}

/// A settlement of leased messages.
#[derive(Debug, Clone)]
pub(super) struct Settlement {
    /// Selects the first delivery.
    pub(super) pick: u64,
    pub(super) count: u64,
    pub(super) outcome: Outcome,
    pub(super) mode: SettleMode,
}

/// How a settlement identifies its deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SettleMode {
    ByToken,
    ByPosition,
    UnknownPosition,
    RepeatedPosition,
}

#[derive(Debug, Clone)]
pub(super) struct Binding {
    pub(super) exchange: u64,
    pub(super) to_queue: bool,
    pub(super) target: u64,
    pub(super) key: u64,
    pub(super) arguments: u64,
}

impl ModelCommand {
    /// Returns the command's coverage label.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Publish(..) => "publish",
            Self::Atomic(..) => "atomic",
            Self::Consume { .. } => "consume",
            Self::Fetch { .. } => "fetch",
            Self::Cancel { .. } => "cancel",
            Self::Credit { .. } => "credit",
            Self::PoolCredit { .. } => "pool credit",
            Self::Settle(..) => "settle",
            Self::SettleBatch(..) => "settle a batch",
            Self::Recover { .. } => "recover",
            Self::DeclareQueue { .. } => "declare a queue",
            Self::PassiveQueue { .. } => "passive declare",
            Self::DeleteQueue { .. } => "delete a queue",
            Self::Purge { .. } => "purge",
            Self::DeclareExchange { .. } => "declare an exchange",
            Self::DeleteExchange { .. } => "delete an exchange",
            Self::Bind { unbind: false, .. } => "bind",
            Self::Bind { .. } => "unbind",
            Self::DeclareTopic { .. } => "declare a topic",
            Self::RemoveEvents { .. } => "remove events",
            Self::DeleteTopic { .. } => "delete a topic",
            Self::Subscribe { .. } => "subscribe",
            Self::Unsubscribe { .. } => "unsubscribe",
            Self::Job(..) => "job request",
            Self::Group(_, command) => command.label(),
            Self::Route(_) => "route step",
            Self::Policy(_) => "policy request",
            Self::Browse { .. } => "browse",
            Self::DeclareServerNamed(..) => "declare a server-named queue",
            Self::History { .. } => "history query",
            Self::Wait(_) => "wait",
            Self::WaitDue(_) => "wait for a deadline",
            Self::MakeDurable(_) => "make durable",
            Self::Disconnect(_) | Self::LoseConnection(_) => "disconnect",
            Self::Stop => "stop",
            Self::Kill => "kill",
            Self::PowerFailure => "power failure",
        }
    }
}

/// A seeded command generator.
#[derive(Debug, Clone)]
pub(super) struct Generator {
    rng: TestRng,
    /// The queues to concentrate on, or empty for all.
    queues: &'static [&'static str],
    /// Whether to favour topics and groups.
    groups: bool,
    /// Whether half of the commands are job commands.
    jobs: bool,
    /// Whether the run has routes, moves and policies, on queues of their own.
    routes: bool,
}

impl Generator {
    /// Creates a generator. Every fourth seed uses jobs. Every third uses only a few queues, so that more
    /// happens in each.
    pub(super) fn new(seed: u64) -> Self {
        let jobs = seed % 4 == 2;
        let queues = match seed % 3 {
            _ if jobs => JOB_QUEUES,
            0 => QUEUE_SETS[(seed / 3) as usize % QUEUE_SETS.len()],
            _ => &[],
        };
        Self { rng: TestRng::new(seed), queues, groups: seed % 3 == 1 && !jobs, jobs, routes: false }
    }

    /// Creates a generator for a run with routes, moves and policies.
    pub(super) fn with_routes(seed: u64) -> Self {
        Self { rng: TestRng::new(seed), queues: &[], groups: false, jobs: false, routes: true }
    }

    pub(super) fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
    }

    /// Returns a random number for the caller to reduce modulo its number of choices.
    pub(super) fn selector_value(&mut self) -> u64 {
        // This bound is divisible by every number up to 10, which keeps small choices uniform.
        self.below(100_800)
    }

    /// Chooses a queue.
    pub(super) fn queue(&mut self) -> u64 {
        let value = self.selector_value();
        if self.routes {
            return ROUTED_QUEUE_BASE + value;
        }
        let count = QUEUES.len() as u64;
        let preferred = self.queues.get((value % (self.queues.len() as u64).max(1)) as usize);
        let index = preferred.and_then(|name| QUEUES.iter().position(|q| q == name));
        index.map_or(value, |index| value / count * count + index as u64)
    }

    pub(super) fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }

    pub(super) fn maybe<T>(&mut self, one_in: u64, value: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.one_in(one_in).then(|| value(self))
    }

    fn message(&mut self) -> Message {
        let message = Message {
            target: if self.groups && !self.one_in(3) { self.below(3) } else { self.selector_value() },
            key: self.queue(),
            flags: self.selector_value(),
            ttl_ms: self.maybe(6, |rng| 1 + rng.below(2000)),
            delay_ms: self.maybe(10, |rng| 1 + rng.below(1500)).unwrap_or(0),
            dedup: self.maybe(8, |rng| (rng.below(60), rng.below(20) / 19)),
            size: self.maybe(12, |rng| rng.below(3000)).unwrap_or(0),
        };
        if self.routes { routes::restrict_message(self, message) } else { message }
    }

    pub(super) fn options(&mut self) -> DeliveryOptions {
        DeliveryOptions {
            auto_ack: self.one_in(4),
            lease_ms: self.maybe(3, |rng| 50 + rng.below(2000)),
            tokens: self.one_in(3),
            exclusive: self.one_in(12),
        }
    }

    pub(super) fn settlement(&mut self) -> Settlement {
        let outcome = match self.below(13) {
            0..=4 => Outcome::Ack,
            5 => Outcome::Requeue { delay_ms: 0 },
            6 => Outcome::Requeue { delay_ms: 1 + self.below(1000) },
            7..=9 => Outcome::Reject,
            10 | 11 => Outcome::Undeliverable,
            _ => Outcome::Extend { lease_ms: 1 + self.below(2000) },
        };
        Settlement {
            pick: self.selector_value(),
            count: 1 + self.below(5),
            outcome,
            mode: self.settle_mode(),
        }
    }

    fn settle_mode(&mut self) -> SettleMode {
        match self.below(16) {
            0 => SettleMode::ByToken,
            1 => SettleMode::UnknownPosition,
            2 => SettleMode::RepeatedPosition,
            _ => SettleMode::ByPosition,
        }
    }

    pub(super) fn command(&mut self) -> ModelCommand {
        if self.routes
            && let Some(command) = routes::generate(self)
        {
            return command;
        }
        let peer = self.below(PEERS);
        if self.jobs && self.one_in(2) {
            return ModelCommand::Job(peer, JobCommand::generate(self));
        }
        let consumer = self.below(4);
        let queue = self.queue();
        // The width of each range is the command's weight. A higher bound adds weight to group commands.
        match self.below(if self.groups { 320 } else { 238 }) {
            207 => {
                ModelCommand::DeclareServerNamed(peer, (0..self.below(3)).map(|_| self.message()).collect())
            }
            208..=211 => {
                let max = 1 + self.below(9);
                let after = self.maybe(2, |rng| rng.below(9)).unwrap_or(0);
                ModelCommand::Browse { peer, queue, max, after }
            }
            212..=214 => {
                let topic = self.selector_value();
                let max = 1 + self.below(9);
                ModelCommand::History { topic, max, from: self.selector_value(), at: self.selector_value() }
            }
            215.. => ModelCommand::Group(peer, GroupCommand::generate(self)),
            0..=49 => {
                let count = 1 + self.below(4);
                ModelCommand::Publish(peer, (0..count).map(|_| self.message()).collect())
            }
            50..=56 => {
                let count = 1 + self.below(4);
                let part = |rng: &mut Self| match rng.below(3) {
                    0 => Part::Settle(rng.settlement()),
                    _ => Part::Publish(rng.message()),
                };
                ModelCommand::Atomic(peer, (0..count).map(|_| part(self)).collect())
            }
            57..=68 => ModelCommand::Consume {
                peer,
                consumer,
                queue,
                prefetch: self.maybe(2, |rng| rng.below(6)),
                pool: self.below(5),
                options: self.options(),
                priority: self.below(6),
            },
            69..=80 => ModelCommand::Fetch {
                peer,
                holder: self.below(7),
                queue,
                max: 1 + self.below(5),
                wait_ms: self.maybe(2, |rng| rng.below(1200)).unwrap_or(0),
                options: self.options(),
            },
            81..=84 => ModelCommand::Cancel { peer, consumer },
            85..=87 => ModelCommand::Credit { peer, consumer, limit: self.maybe(2, |rng| rng.below(5)) },
            88..=90 => ModelCommand::PoolCredit {
                peer,
                pool: self.below(2),
                limit: self.maybe(2, |rng| rng.below(5)),
            },
            91..=116 => ModelCommand::Settle(peer, self.settlement()),
            117..=118 => {
                let count = 2 + self.below(3);
                ModelCommand::SettleBatch(peer, (0..count).map(|_| self.settlement()).collect())
            }
            119..=121 => ModelCommand::Recover { peer, consumer: self.maybe(2, |rng| rng.below(4)) },
            122..=130 => ModelCommand::DeclareQueue { peer, queue, mismatch: self.one_in(8) },
            131 => ModelCommand::PassiveQueue { peer, queue },
            132..=134 => {
                let if_unused = self.one_in(3);
                let if_empty = self.one_in(3);
                ModelCommand::DeleteQueue { peer, queue, if_unused, if_empty }
            }
            135..=137 => ModelCommand::Purge { peer, queue },
            138..=140 => ModelCommand::DeclareExchange {
                peer,
                exchange: self.selector_value(),
                mismatch: self.one_in(6),
            },
            141 => ModelCommand::DeleteExchange {
                peer,
                exchange: self.selector_value(),
                if_unused: self.one_in(2),
            },
            142..=151 => {
                let binding = Binding {
                    exchange: self.selector_value(),
                    to_queue: !self.one_in(5),
                    target: self.queue(),
                    key: self.selector_value(),
                    arguments: self.selector_value(),
                };
                let binding = if self.routes { routes::restrict_binding(binding) } else { binding };
                ModelCommand::Bind { peer, binding, unbind: self.one_in(4) }
            }
            152 => {
                ModelCommand::DeclareTopic { peer, topic: self.selector_value(), mismatch: self.one_in(3) }
            }
            153 => ModelCommand::DeleteTopic { peer, topic: self.selector_value() },
            154..=158 => ModelCommand::Subscribe {
                slot: self.below(5),
                patterns: self.selector_value(),
                from: self.selector_value(),
                at: self.selector_value(),
            },
            159..=161 => ModelCommand::Unsubscribe { slot: self.below(5) },
            162..=165 => ModelCommand::WaitDue(self.one_in(2)),
            166..=173 => ModelCommand::Wait(match self.below(40) {
                0 => 700_000,
                1 => 70_000,
                2..=8 => self.below(4000),
                _ => 1 + self.below(300),
            }),
            174..=176 => ModelCommand::RemoveEvents {
                topic: self.selector_value(),
                picks: (0..self.below(5)).map(|_| self.selector_value()).collect(),
            },
            177..=200 => ModelCommand::MakeDurable(match self.below(3) {
                0 => u64::MAX,
                _ => 1 + self.below(3),
            }),
            201 => ModelCommand::Disconnect(peer),
            202 => ModelCommand::LoseConnection(peer),
            203 if self.one_in(2) => ModelCommand::Stop,
            204 if self.one_in(2) => ModelCommand::Kill,
            205 if self.one_in(2) => ModelCommand::PowerFailure,
            _ => ModelCommand::MakeDurable(1),
        }
    }
}
