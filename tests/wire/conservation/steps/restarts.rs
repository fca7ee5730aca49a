//! Kills and graceful stops under load, and restores.

use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Instant;

use harness::wait::WAIT_MAX;
use harness::wait_until;
use nix::sys::signal::Signal;
use rand::Rng as _;
use serde_json::json;

use super::traffic;
use crate::conservation::consumers::{CONSUMERS, Consumer, Source};
use crate::conservation::ledger::{Id, Kind, Place};
use crate::conservation::publishers::Publisher;
use crate::conservation::server::{Login, ROOT};
use crate::conservation::world::{World, pool};

const PUBLISHER_THREADS: usize = 4;
const MESSAGES_PER_THREAD: usize = 30;
const CLIENT_THREAD: &str = "conservation client";

pub(super) fn kill(world: &mut World) {
    interrupt(world, Signal::SIGKILL);
}

pub(super) fn stop(world: &mut World) {
    interrupt(world, Signal::SIGTERM);
}

/// An imported queue is durable unless the file says otherwise.
pub(super) fn import(world: &mut World) {
    let queue = world.unused(Kind::Queue, "imported");
    let definitions = json!({"queues": [{"vhost": "/", "name": queue.name}]});
    if world.rng.random() {
        world.server.admin().ok("POST /definitions", &definitions);
    } else {
        world.server.login(ROOT).http("amqp-http").ok("POST /api/definitions", &definitions);
    }
    world.ledger.create(&queue);
    world.publish(&queue);
    kill(world);
    world.retire(&queue);
}

/// A restore returns to the instant of the backup: later messages are gone, and settled ones are back.
pub(super) fn restore(world: &mut World) {
    world.server.back_up();
    let saved = world.ledger.clone();
    traffic::publish(world);
    world.audit_all();
    let queue = world.place(|_, place| place.is_queue());
    world.drain(&queue);
    world.server.restore();
    world.ledger = saved;
    world.totals.add("restarts", "restore", 1);
}

/// A message that a client is going to publish.
struct Planned {
    publisher: &'static Publisher,
    place: Place,
    id: Id,
}

/// What the clients share while the server is under load.
#[derive(Default)]
struct Load {
    confirmed: AtomicUsize,
    /// Set just before the signal. From then on, a failure is expected and says nothing about the outcome.
    is_ending: AtomicBool,
}

impl Load {
    /// Runs one call of a client, and returns whether it completed.
    fn attempt(&self, call: impl FnOnce()) -> Result<bool, String> {
        match panic::catch_unwind(AssertUnwindSafe(call)) {
            Ok(()) => Ok(true),
            Err(_) if self.is_ending() => Ok(false),
            Err(cause) => Err(cause.downcast_ref::<String>().cloned().unwrap_or_default()),
        }
    }

    fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::SeqCst)
    }

    /// Returns how many messages were confirmed. The next one may have been sent too.
    fn publish(&self, login: Login<'_>, plan: &[Planned]) -> Result<usize, String> {
        for (count, Planned { publisher, place, id }) in plan.iter().enumerate() {
            let send = || assert_eq!((publisher.send)(login, place, *id), Ok(()), "{}", publisher.name);
            if self.is_ending() || !self.attempt(send)? {
                return Ok(count);
            }
            self.confirmed.fetch_add(1, Ordering::SeqCst);
        }
        Ok(plan.len())
    }

    /// Returns the messages that were received, and how many of them were acknowledged.
    fn consume(
        &self,
        login: Login<'_>,
        consumer: &Consumer,
        queue: &Place,
    ) -> Result<(Vec<Id>, usize), String> {
        let mut received = Vec::new();
        let mut acknowledged = 0;
        let started = Instant::now();
        self.attempt(|| {
            let mut receive = (consumer.open)(login, &queue.name, Source::Queue).expect(consumer.name);
            while !self.is_ending() && started.elapsed() < WAIT_MAX {
                receive(&mut received);
                acknowledged = received.len();
            }
        })?;
        Ok((received, acknowledged))
    }
}

/// Starts a thread whose panics are not printed, because the harness's clients panic when the server exits.
fn spawn_client<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    client: impl FnOnce() -> T + Send + 'scope,
) -> ScopedJoinHandle<'scope, T> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if thread::current().name() != Some(CLIENT_THREAD) {
                print(info);
            }
        }));
    });
    thread::Builder::new().name(CLIENT_THREAD.to_owned()).spawn_scoped(scope, client).expect("a thread")
}

fn join<T>(client: ScopedJoinHandle<'_, Result<T, String>>) -> T {
    client
        .join()
        .expect("a client")
        .unwrap_or_else(|cause| panic!("a client failed before the signal: {cause}"))
}

/// Plans the messages of one thread. They avoid length limits, under which their order would matter.
fn plan(world: &mut World, worked: &Place) -> Vec<Planned> {
    let message = |_| {
        let place = match world.rng.random_ratio(1, 3) {
            true => worked.clone(),
            false => world.place(|ledger, place| !ledger.reach(place).iter().any(|to| ledger.is_limited(to))),
        };
        Planned { publisher: world.publisher(&place), place, id: world.next_id() }
    };
    (0..MESSAGES_PER_THREAD).map(message).collect()
}

/// Sends `signal` while several clients publish and one consumes, and starts the server again.
fn interrupt(world: &mut World, signal: Signal) {
    let is_graceful = signal == Signal::SIGTERM;
    let worked = world.unused(Kind::Queue, "worked");
    world.declare(&worked, json!({}));
    let plans: Vec<_> = (0..PUBLISHER_THREADS).map(|_| plan(world, &worked)).collect();
    let consumer = world.pick(CONSUMERS.iter().filter(|consumer| consumer.reads.contains(&Source::Queue)));
    // The first of these confirms also makes the acknowledgements of earlier steps durable.
    let confirms = world.rng.random_range(1..MESSAGES_PER_THREAD);
    world.server.assert_no_broken_invariant();

    let load = &Load::default();
    let login = world.server.login(ROOT);
    let (confirmed, (received, acknowledged)) = thread::scope(|scope| {
        let worker = spawn_client(scope, || load.consume(login, consumer, &worked));
        let publishers: Vec<_> =
            plans.iter().map(|plan| spawn_client(scope, move || load.publish(login, plan))).collect();
        wait_until("the load", || {
            let has_failed = publishers.iter().any(ScopedJoinHandle::is_finished);
            (has_failed || load.confirmed.load(Ordering::SeqCst) >= confirms).then_some(())
        });
        load.is_ending.store(true, Ordering::SeqCst);
        login.gateway.signal(signal);
        (publishers.into_iter().map(join).collect::<Vec<_>>(), join(worker))
    });
    world.server.start_again(is_graceful);
    world.totals.add("restarts", if is_graceful { "graceful" } else { "kill" }, 1);
    world.totals.add("received", consumer.name, received.len());

    // A kill may undo any acknowledgement, and a graceful stop only one that the server has not answered.
    let settled = if is_graceful && consumer.confirms_acks { &received[..acknowledged] } else { &[] };
    let places = pool().into_iter().chain([worked.clone()]);
    let survivors: BTreeSet<Id> = places.flat_map(|place| world.server.browse(&place)).collect();
    let mut unexplained = received.clone();
    for (plan, confirmed) in plans.iter().zip(confirmed) {
        for (index, Planned { publisher, place, id }) in plan.iter().enumerate().take(confirmed + 1) {
            let delivery = unexplained.iter().position(|other| other == id && *place == worked);
            let was_received = delivery.map(|index| unexplained.remove(index)).is_some();
            let is_certain = index < confirmed && !was_received;
            // Any other message may have survived, but then in every place that it belongs to.
            if is_certain || (survivors.contains(id) && !settled.contains(id)) {
                world.ledger.add(place, *id);
            }
            world.totals.add("confirmed", publisher.name, usize::from(index < confirmed));
        }
    }
    assert!(unexplained.is_empty(), "{worked} delivered {unexplained:?} twice, or without a publish");
    world.retire(&worked);
}
