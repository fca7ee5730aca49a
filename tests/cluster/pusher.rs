//! Pusher's channels and webhooks, with clients on different gateways.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};

use harness::pusher::{self, KEY, Pusher, api, data, trigger, webhook_events};
use harness::receiver::Receiver;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::gateways::{hand_over, options, start, wait_for_owner, with_short_lease};
use crate::lost_gateways::proxy;
use crate::nats::Nats;

const PRIVATE: &str = "private-orders";
const PRESENCE: &str = "presence-room";

fn config(receiver: &Receiver) -> String {
    pusher::options(&format!("webhooks = [{{ url = '{}' }}]\n", receiver.url())).config
}

fn channel_event(name: &str, channel: &str) -> Value {
    json!({"name": name, "channel": channel})
}

fn member_event(name: &str, user: &str) -> Value {
    json!({"name": name, "channel": PRESENCE, "user_id": user})
}

#[track_caller]
fn expect_webhooks(receiver: &Receiver, expected: &[Value]) {
    assert_eq!(webhook_events(receiver, expected.len()), expected);
}

#[track_caller]
fn expect_member(client: &mut Pusher, change: &str, user: &str) {
    assert_eq!(data(&client.expect(&format!("pusher_internal:member_{change}")))["user_id"], user);
}

fn members(gateway: &Gateway) -> Value {
    api(gateway, "GET", &format!("/channels/{PRESENCE}/users"), &[], "").json()["users"].take()
}

fn edge(nats: &Nats, node: &str, config: &str) -> Options {
    options(nats, node, config).env("FRAMEGATE_CLUSTER__EDGE", "true")
}

#[test]
fn a_private_channel_spans_gateways_and_each_webhook_is_sent_once() {
    let nats = Nats::single();
    let receiver = Receiver::start();
    let [owner, standby] = start(&nats, &config(&receiver));
    let [mut ann, mut bob] = [&owner, &standby].map(Pusher::connect);
    bob.send("pusher:subscribe", json!({"channel": PRIVATE, "auth": ann.auth(PRIVATE)}));
    assert_eq!(bob.expect("pusher:error")["data"]["code"], 4009);
    bob.expect("pusher:subscription_error");
    ann.subscribe(PRIVATE);
    bob.subscribe(PRIVATE);

    bob.whisper(PRIVATE, "client-typing", json!({}));
    ann.expect("client-typing");
    let to_others = json!({"name": "paid", "channel": PRIVATE, "data": "1", "socket_id": bob.socket_id});
    assert_eq!(api(&owner, "POST", "/events", &[], &to_others.to_string()).status, 200);
    ann.expect("paid");
    trigger(&standby, PRIVATE, "shipped", "2");
    for client in [&mut ann, &mut bob] {
        assert_eq!(client.expect("shipped")["data"], "2");
    }

    let typing = json!({
        "name": "client_event", "channel": PRIVATE, "event": "client-typing", "data": "{}",
        "socket_id": bob.socket_id,
    });
    drop((ann, bob));
    expect_webhooks(
        &receiver,
        &[channel_event("channel_occupied", PRIVATE), typing, channel_event("channel_vacated", PRIVATE)],
    );
}

#[test]
fn a_presence_channel_spans_gateways_and_continues_under_a_new_owner() {
    let nats = Nats::single();
    let receiver = Receiver::start();
    let [owner, standby] = start(&nats, &config(&receiver));
    let ann_arrives = [channel_event("channel_occupied", PRESENCE), member_event("member_added", "ann")];
    let mut ann = Pusher::connect(&standby);
    ann.join(PRESENCE, "ann");
    expect_webhooks(&receiver, &ann_arrives);

    // A user with a connection on each gateway is one member.
    let mut tabs = [&owner, &standby].map(Pusher::connect);
    for tab in &mut tabs {
        assert_eq!(
            tab.join(PRESENCE, "bob")["hash"],
            json!({"ann": {"name": "ann"}, "bob": {"name": "bob"}})
        );
    }
    assert_eq!(data(&ann.expect("pusher_internal:member_added"))["user_id"], "bob");
    let path = format!("/channels/{PRESENCE}");
    let query = [("info", "user_count,subscription_count")];
    for gateway in [&owner, &standby] {
        let counts = api(gateway, "GET", &path, &query, "").json();
        assert_eq!(counts, json!({"occupied": true, "user_count": 2, "subscription_count": 3}));
    }

    assert_eq!(api(&standby, "POST", "/users/bob/terminate_connections", &[], "{}").status, 200);
    for mut tab in tabs {
        assert_eq!(tab.ws.receive(), Err(4009));
    }
    assert_eq!(data(&ann.expect("pusher_internal:member_removed"))["user_id"], "bob");
    expect_webhooks(&receiver, &[member_event("member_added", "bob"), member_event("member_removed", "bob")]);

    // The new owner reports the members that the gateways register again.
    owner.signal(Signal::SIGTERM);
    wait_for_owner(&standby, 0, "g1");
    expect_webhooks(&receiver, &ann_arrives);
    let mut bob = Pusher::connect(&standby);
    assert_eq!(bob.join(PRESENCE, "bob")["ids"], json!(["ann", "bob"]));
    expect_member(&mut ann, "added", "bob");
}

#[test]
fn the_clients_of_edges_keep_their_events_and_members_through_a_change_of_owner() {
    for is_killed in [false, true] {
        let nats = Nats::single();
        let config = pusher::options("").config;
        let [owner, standby] =
            ["g0", "g1"].map(|node| Gateway::start_with(with_short_lease(options(&nats, node, &config))));
        let edges =
            ["e0", "e1"].map(|node| Gateway::start_with(with_short_lease(edge(&nats, node, &config))));
        let mut leaver = Pusher::connect(&owner);
        leaver.join(PRESENCE, "leaver");
        let [mut ann, mut bob] = edges.each_ref().map(Pusher::connect);
        ann.join(PRESENCE, "ann");
        bob.join(PRESENCE, "bob");
        expect_member(&mut ann, "added", "bob");

        if is_killed {
            owner.signal(Signal::SIGKILL);
        } else {
            hand_over(&standby, "0", "g1").expect("handed over");
        }
        wait_for_owner(&standby, 0, "g1");
        trigger(&standby, PRESENCE, "moved", "1");
        for client in [&mut ann, &mut bob] {
            // Only the old owner's own client has left.
            let mut messages = [(); 2].map(|()| client.ws.message());
            messages.sort_by_key(|message| message["event"] != "moved");
            assert_eq!(messages[0]["data"], "1");
            assert_eq!(messages[1]["event"], "pusher_internal:member_removed");
            assert_eq!(data(&messages[1])["user_id"], "leaver");
            client.ping();
        }
        assert_eq!(members(&standby), json!([{"id": "ann"}, {"id": "bob"}]));
        drop(bob);
        expect_member(&mut ann, "removed", "bob");
    }
}

#[test]
fn a_gateway_that_dies_or_hangs_leaves_no_members_behind() {
    for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
        let nats = Nats::single();
        let config = pusher::options("").config;
        let [owner, edge] = [options(&nats, "g0", &config), edge(&nats, "e0", &config)]
            .map(|options| Gateway::start_with(with_short_lease(options)));
        let [mut ann, mut bob] = [&owner, &edge].map(Pusher::connect);
        ann.join(PRESENCE, "ann");
        bob.join(PRESENCE, "bob");
        bob.subscribe(PRIVATE);
        expect_member(&mut ann, "added", "bob");
        edge.signal(signal);
        expect_member(&mut ann, "removed", "bob");
        assert_eq!(api(&owner, "GET", "/channels", &[], "").json(), json!({"channels": {PRESENCE: {}}}));
    }
}

/// An owner, and an edge whose links to it pass a proxy.
struct Proxied {
    edge: Gateway,
    owner: Gateway,
    /// The sockets of the links that were opened after the edge had started.
    links: Arc<Mutex<Vec<TcpStream>>>,
    _heartbeat_links: Vec<TcpStream>,
    _nats: Nats,
}

impl Proxied {
    fn start(config: &str) -> Self {
        let nats = Nats::single();
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let target = Arc::<OnceLock<String>>::default();
        let links = proxy(listener, Arc::clone(&target), || ());
        let owner =
            Gateway::start_with(options(&nats, "g0", config).env("FRAMEGATE_CLUSTER__ADVERTISE", &address));
        target.get_or_init(|| owner.address("cluster"));
        let edge = Gateway::start_with(edge(&nats, "e0", config));
        let heartbeat_links = std::mem::take(&mut *links.lock().expect("lock"));
        Self { edge, owner, links, _heartbeat_links: heartbeat_links, _nats: nats }
    }

    fn link_sockets(&self) -> usize {
        self.links.lock().expect("lock").len()
    }
}

#[test]
fn clients_and_triggers_on_an_edge_open_no_links_of_their_own() {
    let cluster = Proxied::start(&pusher::options("").config);
    let mut first = Pusher::connect(&cluster.edge);
    first.subscribe("news");
    wait_until("a trigger without a link of its own", || {
        let before = cluster.link_sockets();
        trigger(&cluster.edge, "probe", "probe", "0");
        (cluster.link_sockets() == before).then_some(())
    });
    let before = cluster.link_sockets();
    let mut clients = [&cluster.edge; 5].map(Pusher::connect);
    for client in &mut clients {
        client.subscribe("news");
    }
    trigger(&cluster.edge, "news", "single", "1");
    let batch = json!({"batch": [
        {"name": "first", "channel": "news", "data": "2", "socket_id": first.socket_id},
        {"name": "second", "channel": "news", "data": "3"},
    ]});
    assert_eq!(api(&cluster.edge, "POST", "/batch_events", &[], &batch.to_string()).json(), json!({}));
    for client in &mut clients {
        assert_eq!(
            ["single", "first", "second"].map(|event| client.expect(event)["data"].take()),
            ["1", "2", "3"]
        );
    }
    first.expect("single");
    first.expect("second");
    assert_eq!(cluster.link_sockets(), before);

    // Only the owner has the counts.
    let counted = json!({"name": "counted", "channel": "news", "data": "4", "info": "subscription_count"});
    let reply = api(&cluster.edge, "POST", "/events", &[], &counted.to_string()).json();
    assert_eq!(reply, json!({"channels": {"news": {"subscription_count": 6}}}));
    first.expect("counted");
    first.ping();
    let forged = api(&cluster.edge, "POST", "/events", &[("body_md5", "0")], &counted.to_string());
    assert_eq!(forged.status, 401);
}

#[test]
fn a_termination_reaches_a_gateway_that_had_no_link_and_spares_later_logins() {
    let cluster = Proxied::start(&pusher::options("").config);
    let break_links = || {
        for socket in cluster.links.lock().expect("lock").drain(..) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    };
    let mut ann = Pusher::connect(&cluster.owner);
    let [mut bob, mut eve] = [&cluster.edge; 2].map(Pusher::connect);
    ann.join(PRESENCE, "ann");
    bob.join(PRESENCE, "bob");
    expect_member(&mut ann, "added", "bob");
    eve.sign_in("eve");

    cluster.edge.signal(Signal::SIGSTOP);
    break_links();
    assert_eq!(api(&cluster.owner, "POST", "/users/eve/terminate_connections", &[], "{}").status, 200);
    cluster.edge.signal(Signal::SIGCONT);
    assert_eq!(eve.ws.receive(), Err(4009));

    let mut eve = Pusher::connect(&cluster.edge);
    eve.sign_in("eve");
    // The owner repeats the termination on the next link.
    break_links();
    eve.subscribe(PRIVATE);
    eve.ping();
    wait_until("the members", || {
        let counts = api(
            &cluster.owner,
            "GET",
            &format!("/channels/{PRESENCE}"),
            &[("info", "subscription_count")],
            "",
        );
        (counts.json()["subscription_count"] == 2).then_some(())
    });
    assert_eq!(members(&cluster.owner), json!([{"id": "ann"}, {"id": "bob"}]));
}

#[test]
fn deleting_the_user_of_an_app_closes_its_clients_on_every_gateway() {
    let nats = Nats::single();
    let settings = "user = 'shop'\n[auth]\nany_certificate = true\ntopic_rules = ['read #']\n\
        [[auth.tokens]]\nname = 'admin'\ntoken = 'the-token-of-the-admin'\ntags = ['administrator']\n\
        permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n";
    let config = pusher::options(settings).config;
    let [owner, standby] = start(&nats, &config);
    let edge = Gateway::start_with(edge(&nats, "e0", &config));
    let admin = || owner.admin().token("the-token-of-the-admin");
    let permissions = json!([{"vhost": "/", "configure": "", "write": ".*", "read": ".*"}]);
    admin().put("/users/shop", json!({"password": "a long password", "permissions": permissions}));
    let gateways = [&owner, &standby, &edge];
    let mut clients = gateways.map(Pusher::connect);
    for client in &mut clients {
        client.subscribe(PRIVATE);
    }

    admin().delete("/users/shop");
    for (gateway, mut client) in gateways.into_iter().zip(clients) {
        assert_eq!(client.ws.receive(), Err(4100));
        let mut again =
            Ws::try_open(&gateway.address("pusher"), &format!("/app/{KEY}"), "").expect("a WebSocket");
        assert_eq!(again.message()["data"]["code"], 4009);
        let event = json!({"name": "a", "channel": PRIVATE, "data": "1"});
        assert_eq!(api(gateway, "POST", "/events", &[], &event.to_string()).status, 403);
    }
}

#[test]
fn cache_channels_and_schemas_work_through_an_edge() {
    let nats = Nats::single();
    let receiver = Receiver::start();
    let webhooks =
        format!("webhooks = [{{ url = '{}', events = ['cache_miss', 'client_event'] }}]", receiver.url());
    let config = pusher::options(&webhooks).config;
    let [owner] = start(&nats, &config);
    let edge = Gateway::start_with(edge(&nats, "e0", &config));
    let [mut ann, mut bob] = [&edge; 2].map(Pusher::connect);
    ann.subscribe("cache-price");
    ann.expect("pusher:cache_miss");
    expect_webhooks(&receiver, &[channel_event("cache_miss", "cache-price")]);
    trigger(&edge, "cache-price", "price", "7");
    ann.expect("price");
    bob.subscribe("cache-price");
    assert_eq!(bob.expect("price")["data"], "7");

    let schema = json!({"pattern": format!("pusher.1.{PRIVATE}"), "schema": {"required": ["on"]}});
    owner.admin().put("/schemas/typing", schema);
    bob.subscribe(PRIVATE);
    bob.whisper(PRIVATE, "client-typing", json!({}));
    assert_eq!(bob.expect("pusher:error")["data"]["code"], 4301);
    bob.whisper(PRIVATE, "client-typing", json!({"on": true}));
    assert_eq!(webhook_events(&receiver, 1)[0]["data"], r#"{"on":true}"#);
    let invalid = json!({"name": "a", "channel": PRIVATE, "data": "{}"}).to_string();
    let [direct, via_edge] = [&owner, &edge].map(|gateway| api(gateway, "POST", "/events", &[], &invalid));
    assert_eq!((via_edge.status, via_edge.json()), (400, direct.json()));
}
