//! Scripted commands for the cases that random commands reach too seldom.

use super::commands::{Binding, DeliveryOptions, Message, ModelCommand, SettleMode, Settlement};
use super::groups::GroupCommand;
use super::requests::{QUEUES, TO_QUEUE, TO_TOPIC, TOPIC_EXCHANGE};
use super::{BUDGETS, assert_covered, run};
use crate::types::request::Outcome;

const SYNC: ModelCommand = ModelCommand::MakeDurable(u64::MAX);
const OPTIONS: DeliveryOptions =
    DeliveryOptions { auto_ack: false, lease_ms: None, tokens: false, exclusive: false };

fn queue(name: &str) -> u64 {
    QUEUES.iter().position(|other| *other == name).expect("a queue of the model") as u64
}

fn declare(name: &str) -> ModelCommand {
    ModelCommand::DeclareQueue { peer: 0, queue: queue(name), mismatch: false }
}

/// Publishes one message, because the driver cuts a batch for a limited queue.
fn publish(target: u64, key: u64) -> ModelCommand {
    let message = Message { target, key, flags: 1, ttl_ms: None, delay_ms: 0, dedup: None, size: 0 };
    ModelCommand::Publish(0, vec![message])
}

/// Settles the delivery at `index` among those that the connection holds.
fn settlement(index: u64, outcome: Outcome) -> Settlement {
    Settlement { pick: 7 * index + 1, count: 1, outcome, mode: SettleMode::ByPosition }
}

fn check(commands: &[ModelCommand], label: &'static str) {
    let coverage = run(BUDGETS[0], commands).expect("the shard matches the model");
    assert_covered(&coverage, &[label]);
}

#[test]
fn shard_matches_the_model_for_a_rejection_after_a_requeue_that_overflows() {
    let short = queue("short");
    let consume = ModelCommand::Consume {
        peer: 0,
        consumer: 0,
        queue: short,
        prefetch: Some(2),
        pool: 2,
        options: OPTIONS,
        priority: 1,
    };
    let pull = ModelCommand::Fetch { peer: 0, holder: 0, queue: short, max: 2, wait_ms: 0, options: OPTIONS };
    // A consumer gets the requeued message again, whereas after a pull the queue drops it at once.
    for (take_two, label) in
        [(consume, "rejected after a requeue overflowed"), (pull, "head dropped on overflow")]
    {
        let settlements =
            vec![settlement(0, Outcome::Requeue { delay_ms: 0 }), settlement(1, Outcome::Reject)];
        let commands = [
            declare("short"),
            declare("d.short"),
            publish(TO_QUEUE, short),
            publish(TO_QUEUE, short),
            SYNC,
            take_two,
            publish(TO_QUEUE, short),
            publish(TO_QUEUE, short),
            publish(TO_QUEUE, short),
            SYNC,
            ModelCommand::SettleBatch(0, settlements),
            SYNC,
        ];
        check(&commands, label);
    }
}

#[test]
fn shard_matches_the_model_for_a_full_queue_that_refuses_the_dead_letter_of_a_group() {
    // These numbers select the topic `t.b`, its group `retry`, and the pattern `#`.
    let topic = 1;
    let group = 3;
    let binding =
        Binding { exchange: TOPIC_EXCHANGE, to_queue: true, target: queue("strict"), key: 9, arguments: 1 };
    let pull = GroupCommand::Fetch { holder: 0, group, max: 1, wait_ms: 0, options: OPTIONS, filter: 3 };
    let commands = [
        declare("strict"),
        ModelCommand::Bind { peer: 0, binding, unbind: false },
        ModelCommand::DeclareTopic { peer: 0, topic, mismatch: false },
        ModelCommand::Group(0, GroupCommand::Declare { group, start: 0, at: 0, mismatch: false }),
        SYNC,
        publish(TO_TOPIC, topic),
        publish(TO_TOPIC, topic),
        SYNC,
        ModelCommand::Group(0, pull),
        SYNC,
        ModelCommand::Group(0, GroupCommand::Settle(vec![settlement(0, Outcome::Reject)])),
        SYNC,
        ModelCommand::Wait(100),
        SYNC,
    ];
    check(&commands, "group's dead letter refused");
}
