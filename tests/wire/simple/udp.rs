//! UDP listeners: peers, their limits, what they may be sent, and the configuration.

use harness::gateway::run;
use harness::lines::Lines;
use harness::problems::includes;
use harness::udp::Udp;
use harness::wait::wait_until_stopped;
use harness::{Gateway, Options, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::operations::cli::configuration::check;

const LISTENER: &str = "[listeners.datagrams-udp]\naddr = '127.0.0.1:0'\n";

/// Starts a server with the queue `q`. `config` continues the listener's table.
fn start(config: &str) -> Gateway {
    let gateway = Gateway::start_with(Options::default().config(&format!("{LISTENER}{config}")));
    gateway.admin().post("/queues", json!({"name": "q"}));
    gateway
}

fn open(gateway: &Gateway) -> Udp {
    Udp::open(&gateway.address("datagrams-udp"))
}

fn dropped(gateway: &Gateway, reason: &str) -> f64 {
    gateway.metric(&format!(
        "framegate_listener_datagrams_dropped_total{{listener=\"datagrams-udp\",reason=\"{reason}\"}}"
    ))
}

fn peers(gateway: &Gateway) -> Vec<Value> {
    let mut list = gateway.admin().get("/connections")["connections"].as_array().expect("a list").clone();
    list.retain(|connection| connection["transport"] == "udp");
    list
}

fn wait_for_problem(gateway: &Gateway, detail: &str) {
    wait_until(detail, || {
        let list = gateway.admin().get("/problems");
        let mut problems = list["problems"].as_array().expect("a list").iter();
        problems
            .any(|problem| problem["reason"] == "limit" && problem.to_string().contains(detail))
            .then_some(())
    });
}

fn push(bytes: usize) -> String {
    format!("PUSH q {}", "x".repeat(bytes))
}

#[test]
fn each_peer_is_a_connection_and_each_packet_is_a_datagram() {
    let gateway = start("");
    let [first, second] = [(); 2].map(|()| open(&gateway));
    assert_eq!(first.call("COUNT\nCOUNT\n"), "1");
    assert_eq!(first.receive(), "2");
    assert_eq!(second.call("COUNT"), "1");
    // Neither an empty nor an invalid datagram ends the session, and no packet spans two.
    for datagram in ["", "COU", "NT\nCOUNT", &push(65_500)] {
        first.send(datagram);
    }
    assert_eq!(first.call("COUNT"), "6");
    gateway.admin().wait_for_ready("q", 1);

    let peers = peers(&gateway);
    let expected = json!({"protocol": "datagrams", "listener": "datagrams-udp", "peer": first.address()});
    let peer = peers.iter().find(|peer| includes(peer, &expected)).expect("the peer");
    gateway.admin().delete(&format!("/connections/{}", peer["id"]));
    wait_until("the close", || {
        self::peers(&gateway).iter().all(|other| other["id"] != peer["id"]).then_some(())
    });
    assert_eq!(first.call("COUNT"), "1");

    let address = gateway.address("datagrams-udp");
    let listeners = gateway.admin().get("/listeners")["listeners"].take();
    let udp = Vec::from_iter(listeners.as_array().expect("a list").iter().filter(|row| row["udp"] == true));
    assert_eq!(udp, [&json!({"name": "datagrams-udp", "addr": address, "udp": true})]);
    let (_, status, _) = run(&["status", "--url", &gateway.address("http")], &[], gateway.home());
    assert!(status.contains(&format!("{address}/udp\n")), "{status}");
}

#[test]
fn the_datagrams_after_a_close_go_to_a_new_session() {
    let gateway = start("");
    let peer = open(&gateway);
    for _ in 0..50 {
        peer.send("PUSH q x\nCLOSE");
    }
    assert_eq!(peer.call("COUNT"), "1");
    gateway.admin().wait_for_ready("q", 50);
}

#[test]
fn an_idle_peer_is_forgotten_and_a_stop_does_not_wait_for_one() {
    let mut gateway =
        start("udp.idle_timeout_ms = 100\n[listeners.patient]\nkind = 'datagrams-udp'\naddr = '127.0.0.1:0'");
    let patient = Udp::open(&gateway.address("patient"));
    let peer = open(&gateway);
    assert_eq!([&patient, &peer].map(|peer| peer.call("COUNT")), ["1", "1"]);
    let open_peers = "framegate_listener_connections_open{listener=\"datagrams-udp\"}";
    wait_until("the idle timeout", || (gateway.metric(open_peers) == 0.0).then_some(()));
    assert_eq!([&patient, &peer].map(|peer| peer.call("COUNT")), ["2", "1"]);
    gateway.terminate();
    assert!(gateway.wait().success(), "{}", gateway.log());
}

#[test]
fn a_burst_is_stored_in_full() {
    let gateway = start("");
    let peer = open(&gateway);
    for _ in 0..3000 {
        peer.send("PUSH q x");
    }
    gateway.admin().wait_for_ready("q", 3000);
    assert_eq!(gateway.metric("framegate_listener_bytes_in_total{listener=\"datagrams-udp\"}"), 24_000.0);
}

#[test]
fn a_flood_of_new_peers_is_stored_and_takes_no_connections_from_others() {
    let gateway = start("[listeners.datagrams]\naddr = '127.0.0.1:0'\n[limits]\nconnections_max = 100");
    let limit = ["limits", "--max-connections", "2", "--url", &gateway.address("http")];
    assert_eq!(run(&limit, &[], gateway.home()).0, Some(0));
    for _ in 0..1000 {
        open(&gateway).send("PUSH q x");
    }
    gateway.admin().wait_for_ready("q", 1000);
    wait_until("a tenth of the connection limit", || (peers(&gateway).len() == 10).then_some(()));
    let mut client = Lines::open(&gateway.address("datagrams"));
    client.write("PUSH q x\n");
    gateway.admin().wait_for_ready("q", 1001);

    // The longest idle peer goes first.
    let regular = open(&gateway);
    for count in 1..=20 {
        assert_eq!(regular.call("COUNT"), count.to_string());
        assert!(!open(&gateway).call("COUNT").is_empty());
    }
}

#[test]
fn a_peer_that_overflows_its_queue_loses_only_its_own_datagrams() {
    let gateway = start("[limits]\ndisk_free_min_bytes = '1TB'\nunfinished_bytes_max = '8MiB'");
    let [flooding, other] = [(); 2].map(|()| open(&gateway));
    for count in 1..=20 {
        flooding.send(&push(60_000));
        assert_eq!(other.call("COUNT"), count.to_string());
    }
    // A quarter of an eighth of the budget holds four of them.
    assert_eq!(dropped(&gateway, "queue_full"), 16.0);
    wait_for_problem(&gateway, "262144 bytes of waiting datagrams from one UDP peer");

    // New peers leave half of the listener's queue to the known ones.
    let newcomers = Vec::from_iter((0..20).map(|_| open(&gateway)));
    for (count, newcomer) in (21..).zip(&newcomers) {
        newcomer.send(&push(60_000));
        assert_eq!(other.call("COUNT"), count.to_string());
    }
    assert_eq!(dropped(&gateway, "queue_full"), 32.0);
    let queued = gateway.metric("framegate_unfinished_bytes");
    assert!((480_000.0..1_048_576.0).contains(&queued), "{queued}");
    assert!(gateway.log().contains("datagrams dropped: they arrive faster than the broker takes them"));
}

#[cfg(target_os = "linux")]
#[test]
fn the_drops_of_the_kernel_are_counted() {
    let gateway = start("");
    let peer = open(&gateway);
    gateway.signal(Signal::SIGSTOP);
    wait_until_stopped(gateway.pid());
    for _ in 0..200 {
        peer.send(&push(60_000));
    }
    gateway.signal(Signal::SIGCONT);
    wait_for_problem(&gateway, "bytes in the receive buffer");
    let lost = dropped(&gateway, "receive_buffer_full") + dropped(&gateway, "queue_full");
    gateway.admin().wait_for_ready("q", 200 - lost as u64);
}

#[test]
fn a_peer_is_sent_no_more_than_it_has_sent() {
    let gateway = start(
        "[listeners.generous]\nkind = 'datagrams-udp'\naddr = '127.0.0.1:0'\nudp.amplification_max = 10000",
    );
    let peer = open(&gateway);
    assert_eq!(peer.call("FILL 6").len(), 6);
    peer.send("FILL 7");
    // The refused reply has not used the 6 bytes.
    assert_eq!(peer.call("FILL 13").len(), 13);
    assert_eq!(dropped(&gateway, "amplification"), 1.0);

    let peer = Udp::open(&gateway.address("generous"));
    peer.send("FILL 65508");
    assert_eq!(peer.call("FILL 65507").len(), 65_507);
    assert_eq!(gateway.metric("framegate_listener_datagrams_dropped_total"), 2.0);
}

#[test]
fn a_message_that_may_not_be_sent_waits_for_the_peers_next_datagrams() {
    let gateway = start("");
    let command = "c".repeat(30);
    open(&gateway).send(&format!("PUSH q {command}"));
    gateway.admin().wait_for_ready("q", 1);
    let leaving = open(&gateway);
    assert_eq!(leaving.call("CONSUME q"), "OK");
    wait_for_problem(&gateway, "udp.amplification_max");
    leaving.send("CLOSE");
    gateway.admin().wait_for_ready("q", 1);

    let device = open(&gateway);
    assert_eq!(device.call("CONSUME q"), "OK");
    assert_eq!(device.call(&format!("FILL 0 {command}")), command);
}

#[test]
fn a_peer_has_only_the_rights_of_the_listeners_user() {
    let config = "anonymous_user = 'devices'
        [listeners.closed]
        kind = 'datagrams-udp'
        addr = '127.0.0.1:0'
        [[auth.users]]
        name = 'devices'
        scopes = ['read:queue:q', 'configure:queue:q']";
    let gateway = Gateway::start_with(Options::default().config(&format!("{LISTENER}{config}")));
    assert_eq!(open(&gateway).call("CONSUME q"), "OK");
    assert_eq!(open(&gateway).call("CONSUME secret"), "forbidden");
    assert_eq!(Udp::open(&gateway.address("closed")).call("CONSUME secret"), "login_required");
}

#[test]
fn the_configuration_is_checked() {
    let udp = "[listeners.datagrams-udp]\naddr = '127.0.0.1:7202'\n";
    let printed =
        check(udp, &[], &["--listen", "datagrams=127.0.0.1:7202"]).expect("TCP and UDP on one port");
    let defaults = "[listeners.datagrams-udp.udp]\nidle_timeout_ms = 120000\namplification_max = 1\n";
    assert!(printed.contains(defaults) && !printed.contains("[listeners.datagrams.udp]"), "{printed}");
    for (config, expected) in [
        ("tls = { certificate_file = 'a', key_file = 'b' }", "tls = {..}: a UDP listener has no TLS"),
        ("proxy_protocol.trusted_proxies = ['10.0.0.1']", "a UDP listener has no PROXY protocol"),
        ("udp.idle_timeout_ms = 99", "udp.idle_timeout_ms = 99: must be from 100 to 86400000"),
        ("udp.idle_timeout_ms = '25h'", "udp.idle_timeout_ms = 90000000: must be from"),
        ("udp.amplification_max = 0", "udp.amplification_max = 0: must be from 1 to 65535"),
        ("[listeners.http.udp]", "listeners.http.udp = {..}: applies only to UDP listeners"),
        ("[listeners.b]\nkind = 'datagrams-udp'\naddr = '127.0.0.1:7202'", "both use port 7202"),
        (
            "[listeners.b]\nkind = 'datagrams-udp'\naddr = '0.0.0.0:1'",
            "not a loopback address and no credentials",
        ),
    ] {
        let error = check(format!("{udp}{config}"), &[], &[]).expect_err(config);
        assert!(error.contains(expected), "{error}");
    }
}
