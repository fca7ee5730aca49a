//! Pipelining, connection selection, timeouts and statistics.

use std::time::Duration;

use framegate_client::bunqueue::{Client, NewJob, PullOptions};
use framegate_client::{Error, Options, Result};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::mock::{ADDRESS, Mock, Peer, Wire, pulled, secs, settle, without_pings};

pub(crate) fn push(client: &Client, data: u32) -> JoinHandle<Result<String>> {
    let client = client.clone();
    tokio::spawn(async move { client.push("q", &NewJob::new("n", data)).await })
}

#[tokio::test(start_paused = true)]
async fn a_connection_carries_100_requests_and_matches_replies_by_id() {
    let (_mock, client, mut peer) = Mock::bunqueue(Options::new()).await;
    let pushes: Vec<_> = (0..130).map(|n| push(&client, n)).collect();
    for expected in [100, 30] {
        let requests = peer.drain().await;
        assert_eq!((requests.len(), client.stats().in_flight), (expected, expected));
        for request in requests.iter().rev() {
            peer.reply(request, json!({ "id": request["data"].to_string() })).await;
        }
    }
    for (n, push) in pushes.into_iter().enumerate() {
        assert_eq!(push.await.unwrap(), Ok(n.to_string()));
    }
}

#[tokio::test(start_paused = true)]
async fn clones_take_turns_on_the_connected_sockets_of_a_pool_of_four() {
    async fn distribute(client: &Client, peers: &mut [Peer]) -> Vec<usize> {
        let _pushes: Vec<_> = (0..12).map(|n| push(client, n)).collect();
        let mut counts = Vec::new();
        for peer in peers {
            counts.push(peer.drain().await.len());
        }
        counts
    }
    let (mut mock, options) = Mock::new(Wire::Bunqueue, Options::new());
    let logins =
        async { vec![mock.login().await, mock.login().await, mock.login().await, mock.login().await] };
    let (client, mut peers) = tokio::join!(Client::connect_with(ADDRESS, options), logins);
    let client = client.unwrap();
    assert_eq!(distribute(&client, &mut peers).await, [3; 4]);
    assert_eq!(mock.refuse(true).len(), 4);

    peers.remove(1);
    settle().await;
    assert_eq!(client.stats().connected, 3);
    assert_eq!(distribute(&client, &mut peers).await, [4; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_request_times_out_after_30_seconds_and_its_late_reply_is_ignored() {
    let (_mock, client, mut peer) = Mock::bunqueue(without_pings()).await;
    let start = Instant::now();
    assert_eq!(push(&client, 1).await.unwrap(), Err(Error::Timeout));
    assert_eq!(start.elapsed(), secs(30));

    let second = push(&client, 2);
    peer.answer("PUSH", json!({ "id": "late" })).await;
    peer.answer("PUSH", json!({ "id": "second" })).await;
    assert_eq!(second.await.unwrap().unwrap(), "second");
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_extends_the_timeout_and_is_not_counted_as_latency() {
    let (_mock, client, mut peer) = Mock::bunqueue(without_pings()).await;
    let options = PullOptions::new().wait(secs(60));
    let (job, ()) = tokio::join!(client.pull("q", &options), async {
        sleep(secs(89)).await;
        peer.answer("PULLB", pulled(&["a"], &json!(1))).await;
    });
    assert_eq!(job.unwrap().unwrap().id, "a");
    assert_eq!(client.stats().max_latency, Duration::ZERO);

    let start = Instant::now();
    assert_eq!(client.pull("q", &options).await.unwrap_err(), Error::Timeout);
    assert_eq!(start.elapsed(), secs(90));
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_request_counts_as_in_flight_until_its_reply() {
    let (_mock, client, mut peer) = Mock::bunqueue(Options::new().max_in_flight(1)).await;
    let abandoned = push(&client, 1);
    let request = peer.expect("PUSH").await;
    abandoned.abort();
    let _second = push(&client, 2);
    assert!(peer.drain().await.is_empty());
    peer.reply(&request, json!({ "id": "1" })).await;
    assert_eq!(peer.expect("PUSH").await["data"], 2);
}

#[tokio::test(start_paused = true)]
async fn stats_track_latency_and_errors() {
    let (_mock, client, mut peer) = Mock::bunqueue(without_pings()).await;
    for millis in [80, 160] {
        let pushed = push(&client, 1);
        sleep(Duration::from_millis(millis)).await;
        peer.answer("PUSH", json!({ "id": "1" })).await;
        pushed.await.unwrap().unwrap();
    }
    assert_eq!((client.stats().latency.as_millis(), client.stats().max_latency.as_millis()), (90, 160));

    let (refused, ()) = tokio::join!(client.ping(), peer.refuse("Ping", "Rate limit exceeded"));
    assert_eq!(refused.unwrap_err().to_string(), "server error: Rate limit exceeded");
    assert_eq!(client.ping().await, Err(Error::Timeout));
    let stats = client.stats();
    assert_eq!((stats.requests, stats.errors, stats.timeouts, stats.disconnects), (4, 2, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn closing_fails_the_requests_of_all_clones() {
    let (mock, client, mut peer) = Mock::bunqueue(Options::new().max_in_flight(1)).await;
    let sent = push(&client, 1);
    let queued = push(&client, 2);
    peer.expect("PUSH").await;
    client.close().await;
    assert_eq!((sent.await.unwrap(), queued.await.unwrap()), (Err(Error::Closed), Err(Error::Closed)));
    assert_eq!(client.ping().await, Err(Error::Closed));
    assert_eq!(peer.next().await, None);
    sleep(secs(60)).await;
    assert_eq!(mock.refuse(false).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_clone_closes_the_connections() {
    let (_mock, client, mut peer) = Mock::bunqueue(Options::new()).await;
    let clone = client.clone();
    drop(client);
    tokio::join!(clone.ping(), peer.answer("Ping", json!({}))).0.unwrap();
    drop(clone);
    assert_eq!(peer.next().await, None);
}
