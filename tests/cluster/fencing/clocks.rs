//! A takeover measures the time since the last write without comparing the clocks of two gateways.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use framegate_broker::Follower;
use framegate_storage::conformance::Reports;
use framegate_storage::{
    Block, BlockFlags, Caps, Claim, Generation, Lsn, Owner, Ownership, ReportFn, ShardId, ShardStore,
    StoreError,
};
use framegate_storage_jetstream::JetStreamStore;
use framegate_storage_memory::MemoryStore;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{MESSAGE_EXPIRY, message, v5};
use harness::{Gateway, Options};

use crate::gateways::options;
use crate::jetstream::proxy::{Mode, Proxy};
use crate::nats::Nats;

const SHARD: ShardId = ShardId(0);
const HOUR: Duration = Duration::from_secs(3600);

/// Claims a store and writes an empty record, with a timestamp that is an hour behind this machine's clock.
fn write_an_hour_behind(store: &dyn ShardStore) -> Claim {
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("a claim");
    let time = (SystemTime::now() - HOUR).duration_since(UNIX_EPOCH).expect("a time after 1970");
    let time_ms = time.as_millis().try_into().expect("a time in range");
    let (records, flags) = (vec![Bytes::from_static(&[33, 0x80, 0])], BlockFlags::default());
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

#[test]
fn a_stalled_last_write_does_not_set_broker_time_back() {
    let nats = Nats::single();
    let gateway = take_over(&nats, options(&nats, "g0", ""));
    let offset = gateway.metric("framegate_clock_offset_seconds");
    assert!(offset.abs() < 1.0, "the offset is {offset} s");
}

#[test]
fn a_gateway_whose_clock_is_ahead_continues_the_time_of_the_log() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    proxy.set(Mode::SetClockBack);
    let servers = format!("{:?}", proxy.route(nats.options()).servers);
    let gateway =
        take_over(&nats, options(&nats, "g0", "").env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers));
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
    fn clock_lead(&self, _: ShardId) -> Result<Duration, StoreError> {
        Ok(HOUR)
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
        let (limits, headers) = Default::default();
        let broker = follower.promote(limits, headers, Vec::new()).expect("a broker");
        assert_eq!((broker.clock_offset_ms() - 30_000) / 60_000, expected_minutes);
    }
}
