//! A cluster behind a load balancer.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::messagex::MessageX;
use harness::wait::WAIT_MAX;
use harness::wait_until;
use nix::sys::signal::Signal;
use serde_json::json;

use crate::gateways::{start, wait_for_owner, wait_until_unready};
use crate::nats::Nats;

#[test]
fn the_owner_sees_the_address_that_a_proxy_gives_a_standby() {
    let nats = Nats::single();
    let config = "auth.allow_anonymous = true\n\
        [listeners.messagex]\nproxy_protocol.trusted_proxies = ['127.0.0.1']\n\
        [listeners.bunqueue-http]\nproxy_protocol.trusted_proxies = ['127.0.0.1']\n";
    let [owner, standby] = start(&nats, config);
    let mut client = MessageX::connect(&standby.address("messagex"));
    client.socket().write_all(b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 5678\r\n").expect("write");
    client.declare("orders");
    let mut stream = TcpStream::connect(standby.address("bunqueue-http")).expect("connect");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let request = b"PROXY TCP6 2001:db8::7 2001:db8::1 4001 80\r\nGET /events HTTP/1.1\r\nHost: a\r\n\r\n";
    stream.write_all(request).expect("write");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
    for peer in ["192.0.2.7:4000", "[2001:db8::7]:4001"] {
        wait_until(peer, || {
            let listed = owner.admin().fetch("/connections").json();
            listed["connections"].as_array()?.iter().any(|row| row["peer"] == peer).then_some(())
        });
    }
}

#[test]
fn draining_nodes_serve_clients_and_leave_the_shard_to_another_standby() {
    let nats = Nats::single();
    let [mut owner, mut draining, other] = start(&nats, "shutdown.drain_ms = '1h'\n");
    for gateway in [&owner, &draining] {
        gateway.terminate();
        wait_until_unready(gateway, "stopping");
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.declare("orders");
        client.publish("orders", &json!("teapot"));
    }
    assert_eq!(other.http().fetch("/readyz").status, 200);

    // The other standby is frozen until the draining one has seen the vacancy, so it cannot win by speed.
    other.signal(Signal::SIGSTOP);
    owner.terminate();
    assert!(owner.wait().success());
    wait_until("the vacancy", || {
        draining.http().fetch("/clusterz").json()["shards"][0]["owner"].is_null().then_some(())
    });
    other.signal(Signal::SIGCONT);
    wait_for_owner(&other, 0, "g2");

    let mut client = MessageX::connect(&draining.address("messagex"));
    assert!(client.get("orders").is_some() && client.get("orders").is_some());
    drop(client);
    draining.terminate();
    assert!(draining.wait().success());
}
