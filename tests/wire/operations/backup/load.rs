//! Takes backups while a client publishes and consumes, and checks what they restore.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use harness::amqp_spec::{
    BASIC_ACK, CONFIRM_SELECT, CONFIRM_SELECT_OK, CONNECTION_OPEN_OK, DURABLE, NO_ACK, PERSISTENT,
    QUEUE_DECLARE_OK,
};
use harness::gateway::run;
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, Options, wait_until};

const QUEUE: &str = "load";
/// The number of messages that stay in the queue.
const BACKLOG: u64 = 100;
/// The most messages that are published per backup, which bounds the load on a slow machine.
const MESSAGES_PER_BACKUP: u64 = BACKLOG / 2;

pub(crate) fn connect(gateway: &Gateway, vhost: &str) -> Amqp {
    let mut client = Amqp::login(&gateway.address("amqp"), vhost);
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client
}

pub(crate) fn put(client: &mut Amqp, queue: &str, body: &[u8]) {
    client.publish(1, "", queue, 0, PERSISTENT, body);
    client.expect_method(BASIC_ACK);
}

/// Consumes every message of a durable queue.
pub(crate) fn drain(gateway: &Gateway, vhost: &str, queue: &str) -> Vec<Vec<u8>> {
    let mut client = connect(gateway, vhost);
    client.send_declare(1, queue, DURABLE, &[]);
    let count = client.expect_method(QUEUE_DECLARE_OK).long_at(1 + queue.len());
    client.consume(queue, "drain", NO_ACK);
    (0..count).map(|_| client.delivery().2.body).collect()
}

/// Writes `backup.fgb` in the server's home directory.
pub(crate) fn back_up(gateway: &Gateway) {
    let (code, _, error) =
        run(&["backup", "backup.fgb", "--url", &gateway.address("http")], &[], gateway.home());
    assert_eq!(code, Some(0), "{error}");
}

/// Replaces the data of `target` with a backup, and starts it again.
pub(crate) fn restore_into(mut target: Gateway, backup: &Path) -> Gateway {
    target.kill();
    std::fs::remove_dir_all(target.home().join("data")).expect("removal failed");
    let file = backup.to_str().expect("a UTF-8 path");
    let (code, _, error) = run(&["restore", file, "--data-dir", "data"], &[], target.home());
    assert_eq!(code, Some(0), "{error}");
    target.kill_and_restart()
}

/// Every 150th body is large enough for its own file.
fn body(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(if number % 150 == 75 { 140_000 } else { 250 })
}

/// The progress of the client, which publishes and consumes messages in the order of their numbers.
#[derive(Default)]
struct Load {
    /// The messages below this number are confirmed.
    confirmed: AtomicU64,
    /// The messages from this number on are not acknowledged.
    consumed: AtomicU64,
    /// The client pauses at this number.
    allowed: AtomicU64,
    stopped: AtomicBool,
}

impl Load {
    fn run(&self, mut client: Amqp) {
        client.declare(QUEUE);
        for number in 0.. {
            while number >= self.allowed.load(Ordering::SeqCst) {
                if self.stopped.load(Ordering::SeqCst) {
                    return;
                }
                std::thread::park();
            }
            put(&mut client, QUEUE, &body(number));
            self.confirmed.store(number + 1, Ordering::SeqCst);
            if number >= BACKLOG {
                let (reply, _) = client.get(QUEUE).expect("a message");
                self.consumed.fetch_add(1, Ordering::SeqCst);
                client.ack(reply.longlong_at(0), false);
            }
        }
    }
}

/// Ends the client's thread, also if an assertion fails.
struct StopOnDrop<'a>(&'a Load, std::thread::Thread);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stopped.store(true, Ordering::SeqCst);
        self.1.unpark();
    }
}

/// Takes `rounds` backups through `source` while `vhost` is under load, and restores each on a journal with
/// the configuration `layout`.
pub(crate) fn check_backups_under_load(source: &Gateway, vhost: &str, layout: &str, rounds: u64) {
    let mut restored = Gateway::start_with(Options::default().config(layout));
    let load = Load::default();
    let client = connect(source, vhost);
    load.allowed.store(BACKLOG, Ordering::SeqCst);
    std::thread::scope(|scope| {
        let worker = StopOnDrop(&load, scope.spawn(|| load.run(client)).thread().clone());
        for round in 0..rounds {
            let confirmed = load.allowed.load(Ordering::SeqCst);
            wait_until("the load", || (load.confirmed.load(Ordering::SeqCst) == confirmed).then_some(()));
            load.allowed.fetch_add(MESSAGES_PER_BACKUP, Ordering::SeqCst);
            worker.1.unpark();
            back_up(source);
            let consumed = load.consumed.load(Ordering::SeqCst);

            restored = restore_into(restored, &source.home().join("backup.fgb"));
            let bodies = drain(&restored, vhost, QUEUE);
            let first = u64::from_be_bytes(bodies[0][..8].try_into().expect("eight bytes"));
            let found = first..first + bodies.len() as u64;
            assert!(
                found.start <= consumed && confirmed <= found.end,
                "round {round}: expected {consumed}..{confirmed}, found {found:?}"
            );
            assert!(found.map(body).eq(bodies), "round {round}: a message is missing or changed");
        }
    });
}
