//! Clients that come and go cannot fill a mirror's memory while the owner does not read its channels.

use std::sync::Arc;
use std::time::Duration;

use framegate_broker::feed::From;
use framegate_broker::mirror::{Channel, Mirror};
use framegate_broker::{BrokerError, Config, Name, Principal, Publish, Request, RequestId, Role, Subscribe};
use framegate_frame::{Frame, FrameKind};
use framegate_storage_memory::MemoryStore;
use futures_util::FutureExt as _;
use tokio::task::yield_now;
use tokio::time::timeout;

const MIB: usize = 1024 * 1024;

fn start() -> (Mirror, Principal, Name) {
    let store = Arc::new(MemoryStore::new());
    let vhost = Name::from_static("/");
    let config = Config { vhosts: vec![vhost.clone()], ..Config::default() };
    let mirror = Mirror::start(store, config, Box::new(|| true)).expect("the mirror starts");
    (mirror, Principal::unrestricted(Name::from_static("ann")), vhost)
}

/// Reads until the mirror is idle, and returns the number of bytes. The clock must be paused.
async fn drain(channel: &mut Channel) -> usize {
    let mut bytes = 0;
    while let Ok(Some(message)) = timeout(Duration::from_secs(1), channel.incoming.recv()).await {
        bytes += message.len();
    }
    bytes
}

#[tokio::test(start_paused = true)]
async fn unsent_reports_and_batches_are_bounded() {
    let (mirror, user, vhost) = start();
    let (near, mut far) = Channel::pair();
    let broker = mirror.broker().clone();
    tokio::spawn(async move { mirror.run_requests(near).await });
    yield_now().await;
    let label = "x".repeat(4096);
    let data = vec![0; 64 * 1024];
    let frame = Frame::build(FrameKind::Event, [("id", "1")], &data, &framegate_frame::Limits::GATEWAY);
    let publish = Publish::to_topic(Name::from_static("t"), frame.expect("a frame"));
    // The second round shows that the room is returned.
    for _ in 0..2 {
        for _ in 0..3000 {
            drop(broker.connect(&user, &vhost, &label, Role::Client).expect("connected"));
            broker.report_failed_login(&vhost, &label, "bob", "wrong password");
        }
        let bytes = drain(&mut far).await;
        assert!((3 * MIB..5 * MIB).contains(&bytes), "{bytes} bytes of reports");

        for _ in 0..200 {
            let (connection, _outbox) = broker.connect(&user, &vhost, "", Role::Client).expect("connected");
            let submitted = connection.submit(vec![(RequestId(1), Request::Publish(publish.clone()))]);
            assert_eq!(submitted.now_or_never(), None);
            yield_now().await;
        }
        let bytes = drain(&mut far).await;
        assert!((3 * MIB..5 * MIB).contains(&bytes), "{bytes} bytes of batches");
    }
}

#[tokio::test(start_paused = true)]
async fn replies_are_still_read_after_the_owner_has_closed_its_input() {
    let (mirror, _, vhost) = start();
    let (near, mut far) = Channel::pair();
    let broker = mirror.broker().clone();
    let mut running = tokio::spawn(async move { mirror.run_requests(near).await });
    yield_now().await;
    far.incoming.close();
    broker.report_failed_login(&vhost, "", "bob", "wrong password");
    assert!(timeout(Duration::from_secs(1), &mut running).await.is_err());
    drop(far);
    running.await.expect("the channel ends");
}

#[tokio::test(start_paused = true)]
async fn subscriptions_are_refused_until_the_owner_reads_again() {
    let (mirror, user, vhost) = start();
    let (near, mut far) = Channel::pair();
    let broker = mirror.broker().clone();
    tokio::spawn(async move { mirror.run_feeds(near).await });
    yield_now().await;
    let subscribe_and_leave = || {
        let request = Subscribe::new([Name::from_static("t")], From::Latest);
        broker.subscribe(&user, &vhost, request).now_or_never().and_then(Result::err)
    };
    let refusal = (0..10_000).find_map(|_| subscribe_and_leave());
    assert!(matches!(refusal, Some(BrokerError::Limit { .. })), "{refusal:?}");
    drain(&mut far).await;
    assert_eq!(subscribe_and_leave(), None);
}
