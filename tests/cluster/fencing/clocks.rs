//! A takeover measures the time since the last write without comparing the clocks of two gateways.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use framegate_broker::mirror::{Channel, Mirror, serve_requests};
use framegate_broker::{Config, Follower};
use framegate_storage::conformance::Reports;
use framegate_storage::{
    Block, BlockFlags, Caps, Claim, Generation, Lsn, Owner, Ownership, ReportFn, ShardId, ShardStore,
    StoreError,
};
use framegate_storage_jetstream::JetStreamStore;
use framegate_storage_memory::MemoryStore;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{MESSAGE_EXPIRY, message, v5};
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::gateways::{hand_over, options, wait_for_owner};
use crate::jetstream::proxy::{Mode, Proxy};
use crate::nats::Nats;

const SHARD: ShardId = ShardId(0);
const HOUR: Duration = Duration::from_secs(3600);
const SHIFTED: &str = "adjusting stored times";

/// Claims a store and writes an empty record, with a timestamp that is an hour behind this machine's clock.
fn write_an_hour_behind(store: &dyn ShardStore) -> Claim {
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("a claim");
    let time = (SystemTime::now() - HOUR).duration_since(UNIX_EPOCH).expect("a time after 1970");
    let time_ms = time.as_millis().try_into().expect("a time in range");
    let records = vec![Bytes::from_static(&[33, 0x80, 0])];
    let flags = BlockFlags::default();
    let block = Block { first: claim.next, count: 1, time_ms, records, sync: true, flags };
    store.append(&claim, block).expect("an append");
    reports.wait_durable(claim.next).expect("a durable block");
    claim
}

/// Starts a gateway on a log whose last block has a timestamp of an hour ago.
fn take_over(nats: &Nats, options: Options) -> Gateway {
    let store = JetStreamStore::open(nats.options()).expect("a store");
    write_an_hour_behind(&store);
    store.shutdown().expect("a release");
    Gateway::start_with(with_optional_listeners(options))
}

/// Returns the options of a gateway to which NATS's clock shows another year.
fn with_nats_in(nats: &Nats, year: [u8; 4]) -> (Proxy, Options) {
    let proxy = Proxy::start(nats);
    proxy.set(Mode::SetYear(year));
    let servers = format!("{:?}", proxy.route(nats.options()).servers);
    (proxy, options(nats, "g0", "").env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers))
}

#[test]
fn a_stalled_last_write_does_not_set_broker_time_back() {
    let nats = Nats::single();
    let gateway = take_over(&nats, options(&nats, "g0", ""));
    let offset = gateway.metric("framegate_clock_offset_seconds");
    assert!(offset.abs() < 1.0, "the offset is {offset} s");
    let log = gateway.log();
    assert!(!log.contains("the system clock is") && !log.contains(SHIFTED), "{log}");
}

#[test]
fn a_gateway_whose_clock_is_ahead_continues_the_time_of_the_log() {
    let nats = Nats::single();
    let (_proxy, options) = with_nats_in(&nats, *b"2000");
    let gateway = take_over(&nats, options);
    let offset = gateway.metric("framegate_clock_offset_seconds");
    assert!((offset + HOUR.as_secs_f64()).abs() < 30.0, "the offset is {offset} s");
    assert!(gateway.log().contains("the system clock is ahead"), "{}", gateway.log());

    // A message's remaining time is measured in broker time too.
    let mut subscriber = v5("").open(&gateway);
    subscriber.subscribe("t", 1);
    let mut publisher = v5("").open(&gateway);
    publisher.publish(&message("t", "timed").with_number(MESSAGE_EXPIRY, 600));
    let received = subscriber.take();
    assert!(matches!(received.numbers(MESSAGE_EXPIRY)[..], [500..=600]), "{received:?}");
}

#[test]
fn a_second_gateway_whose_clock_is_ahead_keeps_the_offset() {
    let nats = Nats::single();
    let (proxy, ahead) = with_nats_in(&nats, *b"2000");
    let first = take_over(&nats, ahead);
    let servers = format!("{:?}", proxy.route(nats.options()).servers);
    let second = Gateway::start_with(with_optional_listeners(
        options(&nats, "g1", "").env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers),
    ));
    hand_over(&first, "0", "g1").expect("a handover");
    wait_for_owner(&second, 0, "g1");
    let offset = || second.metric("framegate_clock_offset_seconds");
    wait_until("the offset", || ((offset() + HOUR.as_secs_f64()).abs() < 30.0).then_some(()));
}

#[test]
fn a_gateway_whose_clock_is_ahead_does_not_expire_an_event_early() {
    let nats = Nats::single();
    let (_proxy, options) = with_nats_in(&nats, *b"2000");
    let gateway = take_over(&nats, options);
    let mut subscriber = v5("").open(&gateway);
    subscriber.subscribe("t", 1);

    // The publishers agree with the log, and their events have ten minutes left.
    let expiry = (jiff::Timestamp::now() - Duration::from_secs(3000)).to_string();
    let event =
        |id| json!({"specversion": "1.0", "id": id, "source": "/", "type": "t", "expirytime": expiry});
    let address = gateway.address("http");
    assert_eq!(http::publish(&address, "t", &event("http")).status, 202);
    Ws::connect(&address).call(json!({"op": "publish", "topic": "t", "event": event("ws")}));
    for _ in 0..2 {
        let received = subscriber.take();
        assert!(matches!(received.numbers(MESSAGE_EXPIRY)[..], [500..=630]), "{received:?}");
    }
}

#[test]
fn a_standby_whose_clock_is_ahead_does_not_expire_an_event_early() {
    let nats = Nats::single();
    let (proxy, ahead) = with_nats_in(&nats, *b"2000");
    let owner = take_over(&nats, ahead);
    let servers = format!("{:?}", proxy.route(nats.options()).servers);
    let standby = Gateway::start_with(with_optional_listeners(
        options(&nats, "g1", "").env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers),
    ));
    let mut subscriber = v5("").open(&owner);
    subscriber.subscribe("t", 1);

    // By the owner's time, the event has ten minutes left.
    let expiry = (jiff::Timestamp::now() - Duration::from_secs(3000)).to_string();
    let event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "expirytime": expiry});
    Ws::connect(&standby.address("http")).call(json!({"op": "publish", "topic": "t", "event": event}));
    let received = subscriber.take();
    assert!(matches!(received.numbers(MESSAGE_EXPIRY)[..], [500..=630]), "{received:?}");
}

#[tokio::test(start_paused = true)]
async fn a_mirror_follows_the_steps_of_its_owners_clock() {
    // The owner is a mirror too, because a test can set a mirror's time.
    let [owner, mirror] = [(); 2].map(|()| {
        Mirror::start(Arc::new(MemoryStore::new()), Config::default(), Box::new(|| true)).expect("a mirror")
    });
    let (near, far) = Channel::pair();
    let steps = async {
        for owner_ms in [7_200_000, 3_600_000] {
            owner.set_owner_time(owner_ms);
            while mirror.broker().calendar().now_ms().abs_diff(owner_ms) > 600_000 {
                sleep(Duration::from_millis(100)).await;
            }
        }
    };
    let admit = |_: u64| None;
    let (_drain, draining) = watch::channel(false);
    let served = serve_requests(
        owner.broker(),
        Box::new(|_| None),
        Box::new(|_: &str| Ok(None)),
        &admit,
        draining,
        far,
    );
    tokio::select! {
        () = served => panic!("the owner's end has stopped"),
        () = mirror.run_requests(near) => panic!("the mirror's end has stopped"),
        result = timeout(Duration::from_secs(60), steps) => result.expect("the mirror has the owner's time"),
    }
}

#[test]
fn the_next_owner_makes_up_for_a_gateway_whose_clock_is_behind() {
    let nats = Nats::single();
    let (_proxy, behind) = with_nats_in(&nats, *b"2100");
    let first = Gateway::start_with(behind);
    assert!(first.log().contains("the system clock is behind"), "{}", first.log());
    assert!(first.metric("framegate_clock_offset_seconds").abs() < 1.0);

    let second = Gateway::start_with(options(&nats, "g1", ""));
    hand_over(&first, "0", "g1").expect("a handover");
    wait_for_owner(&second, 0, "g1");
    assert!(second.log().contains(SHIFTED), "{}", second.log());
}

#[test]
fn the_time_before_a_migration_counts_as_downtime() {
    let nats = Nats::single();
    let store = JetStreamStore::open(nats.options()).expect("a store");
    store.adopt(SHARD, Generation(1), Lsn(1)).expect("an adoption");
    store.finish_adoption(&write_an_hour_behind(&store)).expect("a finished adoption");
    assert_eq!(store.last_block_age(SHARD).expect("an answer"), None);
}

/// A store whose own clock has jumped ahead by an hour since its last write, and is still an hour behind this machine's.
struct Jumped(MemoryStore);

impl framegate_storage::StoreProxy for Jumped {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::new(self.0.clone()))
    }
    fn caps(&self) -> Caps {
        self.0.caps()
    }
    fn ownership(&self) -> Option<&dyn Ownership> {
        Some(self)
    }
}

impl Ownership for Jumped {
    fn owner(&self, _: ShardId) -> Result<Owner, StoreError> {
        Ok(Owner::default())
    }
    fn claim_if(&self, _: ShardId, _: &Owner, _: ReportFn) -> Result<Option<Claim>, StoreError> {
        Ok(None)
    }
    fn is_owner_waiting_for_space(&self, _: ShardId) -> bool {
        false
    }
    fn set_successor(&self, _: ShardId, _: &str) {}
    fn holds_lease(&self, _: ShardId) -> bool {
        true
    }
    fn last_block_age(&self, _: ShardId) -> Result<Option<Duration>, StoreError> {
        Ok(Some(HOUR))
    }
    fn clock_skew_ms(&self, _: ShardId) -> Result<i64, StoreError> {
        Ok(3_600_000)
    }
}

#[test]
fn a_standby_that_saw_the_last_write_ignores_a_jump_of_the_stores_clock() {
    for (is_following, expected_minutes) in [(true, -60), (false, 0)] {
        let store = MemoryStore::new();
        let mut follower = Follower::new(Arc::new(Jumped(store.clone())));
        if is_following {
            follower.catch_up().expect("a replay");
        }
        write_an_hour_behind(&store);
        let broker = follower.promote(Config::default()).expect("a broker");
        assert_eq!((broker.clock_offset_ms() - 30_000) / 60_000, expected_minutes);
    }
}
