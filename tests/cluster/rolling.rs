//! Changes to the configuration of a running cluster, one node at a time.

use std::collections::BTreeSet;

use framegate_adaptor_api::util::now_ms;
use harness::messagex::MessageX;
use harness::sharding::log_in;
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use jsonwebtoken::{EncodingKey, Header};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::gateways::{hand_over, options, start, wait_for_owner, wait_until_unready, with_short_lease};
use crate::nats::Nats;

const DIFFERING: &str = "framegate_cluster_settings_differing";
const TAKEOVERS: &str = "framegate_cluster_takeovers_total";
const NO_CLAIM: &str = "this node does not claim the vacant shard";
const WEEK: &str = "limits.topic_age_ms_max = '7d'";
const MOMENT: &str = "limits.topic_age_ms_max = 1";

fn stop(node: &mut Gateway) {
    node.terminate();
    assert!(node.wait().success(), "{}", node.log());
}

/// Stops a node gracefully, starts it with `options`, and waits until it is ready.
fn replace(node: &mut Gateway, options: Options) {
    stop(node);
    *node = Gateway::start_with(options);
}

fn wait_for_log(node: &Gateway, text: &str) {
    wait_until(text, || node.log().contains(text).then_some(()));
}

fn wait_for_differences(owner: &Gateway, count: f64) {
    wait_until(&format!("{count} differences"), || (owner.metric(DIFFERING) == count).then_some(()));
}

fn numbered_event(n: u64) -> Value {
    json!({"specversion": "1.0", "id": n.to_string(), "source": "/", "type": "t", "data": n})
}

/// Returns the data of the oldest event in the topic `t`, once retention has certainly run.
fn oldest_event(node: &Gateway) -> Value {
    node.admin().post("/topics", json!({"name": "probe", "age_ms_max": 1}));
    let removed = node.metric("framegate_messages_removed_total");
    node.http().publish("probe", &numbered_event(now_ms()));
    wait_until("retention", || (node.metric("framegate_messages_removed_total") > removed).then_some(()));
    let mut events = Sse::open(&node.address("http"), "topic=t&from=earliest", &[]);
    node.http().publish("t", &numbered_event(99));
    events.next_event().json()["data"].take()
}

/// A user, a token and a JWT key, each with a secret that is derived from `version`.
fn credentials(version: &str) -> String {
    let rights = "permissions = [{ configure = '.*', write = '.*', read = '.*' }]\ntags = ['administrator']";
    format!(
        "[[auth.users]]\nname = 'ann'\npassword = '{version}'\n{rights}\n\
         [[auth.tokens]]\nname = '{version}'\ntoken = 'token-{version}'\n{rights}\n\
         [auth.jwt]\nissuer = 'test'\naudience = 'framegate'\n\
         keys = [{{ algorithm = 'HS256', secret = '{version:-<32}' }}]\n"
    )
}

/// Returns whether `node` accepts the password, the token and a JWT of `version`.
fn accepts(node: &Gateway, version: &str) -> [bool; 3] {
    let claims = json!({"iss": "test", "aud": "framegate", "sub": "bob", "exp": now_ms() / 1000 + 3600});
    let key = EncodingKey::from_secret(format!("{version:-<32}").as_bytes());
    let jwt = jsonwebtoken::encode(&Header::default(), &claims, &key).expect("a token");
    let [token, jwt] = [format!("token-{version}"), jwt].map(|token| {
        let headers = [("Authorization", &*format!("Bearer {token}"))];
        let status = node.admin().headers(&headers).fetch("/queues").status;
        assert!([200, 401, 403].contains(&status), "status {status}");
        status != 401
    });
    let login = json!({"username": "ann", "password": version});
    [MessageX::connect(&node.address("messagex")).call("AUTH", login).is_ok(), token, jwt]
}

fn assert_only_accepted(nodes: &[Gateway], accepted: &str, refused: &str) {
    for node in nodes {
        assert_eq!((accepts(node, accepted), accepts(node, refused)), ([true; 3], [false; 3]));
    }
}

#[test]
fn credentials_change_by_restarting_or_reloading_one_node_at_a_time() {
    let nats = Nats::single();
    let mut nodes: [Gateway; 2] = start(&nats, &credentials("one"));
    replace(&mut nodes[1], options(&nats, "g1", &credentials("two")));
    wait_for_log(&nodes[0], "node g1 differs in auth.jwt, auth.tokens, auth.users");
    assert_only_accepted(&nodes, "one", "two");
    replace(&mut nodes[0], options(&nats, "g0", &credentials("two")));
    wait_for_owner(&nodes[0], 0, "g1");
    assert_only_accepted(&nodes, "two", "one");

    let reload = |n: usize| {
        let config = options(&nats, &format!("g{n}"), &credentials("three")).config;
        std::fs::write(nodes[n].home().join("framegate.toml"), config).expect("written");
        nodes[n].signal(Signal::SIGHUP);
        wait_for_log(&nodes[n], "reloaded the configuration");
    };
    reload(1);
    wait_for_log(&nodes[1], "node g0 differs in auth.jwt, auth.tokens, auth.users");
    reload(0);
    wait_for_log(&nodes[1], "node g0 now has the same settings");
    assert_only_accepted(&nodes, "three", "two");
}

#[test]
fn nodes_with_and_without_credentials_link_only_if_no_anonymous_client_gains_access() {
    let nats = Nats::single();
    let [mut first] = start(&nats, "");
    let public = "[listeners.public]\nkind = 'http'\naddr = '0.0.0.0:0'\n";
    let exposed = Gateway::spawn(options(&nats, "g2", &(credentials("one") + public)));
    wait_until_unready(&exposed, "the owner has no credentials, but the standby listens beyond loopback");
    drop(exposed);

    let second = Gateway::start_with(options(&nats, "g1", &credentials("one")));
    stop(&mut first);
    wait_for_owner(&second, 0, "g1");
    wait_until_unready(&Gateway::spawn(options(&nats, "g0", "")), "the standby has no credentials");
}

#[test]
fn a_vhost_and_a_listener_are_added_without_losing_their_data_to_an_old_node() {
    let nats = Nats::single();
    let config = "vhosts = ['/', 'b']\n[listeners.b-http]\nkind = 'http'\naddr = '127.0.0.1:0'\nvhost = 'b'";
    let [mut old] = start(&nats, "");
    let new = Gateway::start_with(options(&nats, "g1", config));
    wait_for_differences(&old, 2.0);
    hand_over(&old, "0", "g1").expect("handed over");
    let mut client = log_in(&old, "b");
    client.declare("q");
    client.publish("q", &json!("kept"));
    hand_over(&new, "0", "g0").expect("handed over");
    replace(&mut old, options(&nats, "g0", config));
    wait_for_differences(&new, 0.0);
    assert_eq!(log_in(&old, "b").get("q").expect("a message")["body"], "kept");
    let queues = old.http_on("b-http").admin().fetch("/queues");
    assert_eq!(queues.json()["queues"][0]["name"], "q");
}

#[test]
fn a_standby_reports_the_listener_that_its_owner_lacks() {
    let nats = Nats::single();
    let [old] = start(&nats, "");
    let new = Gateway::start_with(options(&nats, "g1", "[listeners.syslog]\naddr = '127.0.0.1:0'"));
    let missing = "listener syslog cannot serve clients, because the owner, node g0, lacks it";
    wait_for_log(&new, missing);
    let readiness = |query: &str| new.http().fetch(&format!("/readyz{query}"));
    for (query, status) in [("", 200), ("?listener=syslog", 503)] {
        let response = readiness(query);
        assert_eq!((response.status, response.text().contains(missing)), (status, true), "{query}");
    }
    assert_eq!(["?listener=http", "?listener=typo"].map(|query| readiness(query).status), [200, 404]);
    hand_over(&old, "0", "g1").expect("handed over");
    wait_until("the listener to be ready", || (readiness("?listener=syslog").status == 200).then_some(()));
}

fn routes(targets: &[(&str, &str)]) -> String {
    let route = |(name, to): &(&str, &str)| {
        format!("[[routes]]\nname = '{name}'\nfrom = 'topic:t'\nto = 'queue:{to}'\n")
    };
    targets.iter().map(route).collect()
}

fn route_targets(node: &Gateway) -> BTreeSet<String> {
    let list = node.admin().fetch("/routes").json();
    let routes = list["routes"].as_array().expect("a list");
    routes.iter().map(|route| route["to"].as_str().expect("a target").replace("queue:", "")).collect()
}

/// Takes all events from a queue. The routes must have no backlog.
fn take_events(node: &Gateway, queue: &str) -> Vec<Value> {
    let mut client = log_in(node, "/");
    std::iter::from_fn(|| client.get(queue)).map(|mut message| message["body"].take()).collect()
}

fn wait_until_forwarded(node: &Gateway) {
    wait_until("empty backlogs", || {
        let list = node.admin().fetch("/routes").json();
        list["routes"].as_array()?.iter().all(|route| route["pending"] == 0).then_some(())
    });
}

#[test]
fn routes_miss_no_event_while_old_and_new_nodes_take_turns() {
    let nats = Nats::single();
    let old = routes(&[("removed", "removed"), ("changed", "before")]);
    let new = routes(&[("added", "added"), ("changed", "after")]);
    let mut nodes: [Gateway; 2] = start(&nats, &old);
    replace(&mut nodes[1], options(&nats, "g1", &new));
    wait_for_differences(&nodes[0], 1.0);
    nodes[1].http().publish("t", &numbered_event(0));
    for (n, owner) in [(1, "g1"), (2, "g0"), (3, "g1"), (4, "g0")] {
        hand_over(&nodes[0], "0", owner).expect("handed over");
        nodes[0].http().publish("t", &numbered_event(n));
        assert_eq!(route_targets(&nodes[0]), ["added", "before", "removed"].map(String::from).into());
    }
    // The node that has not been updated is now the only one.
    stop(&mut nodes[1]);
    nodes[0].http().publish("t", &numbered_event(5));

    nodes[1] = Gateway::start_with(with_short_lease(options(&nats, "g1", &new)));
    replace(&mut nodes[0], options(&nats, "g0", &new));
    wait_until("the new routes", || {
        (route_targets(&nodes[0]) == ["added", "after"].map(String::from).into()).then_some(())
    });
    nodes[0].http().publish("t", &numbered_event(6));
    wait_until_forwarded(&nodes[0]);
    for (queue, events) in [("added", 1..7), ("removed", 0..6), ("before", 0..6), ("after", 6..7)] {
        assert_eq!(take_events(&nodes[0], queue), events.map(Value::from).collect::<Vec<_>>(), "{queue}");
    }
}

#[test]
fn a_standby_that_would_remove_data_is_refused_and_never_claims_the_shard() {
    let nats = Nats::single();
    let [mut owner] = start(&nats, WEEK);
    owner.http().publish("t", &numbered_event(1));
    let config = format!(
        "{MOMENT}\nlimits.topic_bytes_max = 4096\nlimits.topic_idle_ms = 1000\n\
         protocols.eventmesh.subscription_idle_ms = 100\n[protocols.a2a]\n\
         silence_s = 1\npending_s = 1\nkeep_s = 1\ndedup_s = 0\ntasks_max = 1\ntasks_bytes_max = '2MiB'"
    );
    let mut standby =
        Gateway::spawn(options(&nats, "g1", &config).env("FRAMEGATE_CLUSTER__LEASE_MS", "1000"));
    for cause in [
        "limits.topic_age_ms_max = 1 is below the owner's 604800000",
        "limits.topic_bytes_max = 4096",
        "limits.topic_idle_ms = 1000",
        "protocols.eventmesh.subscription_idle_ms = 100",
        "protocols.a2a.silence_s = 1",
        "protocols.a2a.pending_s = 1",
        "protocols.a2a.keep_s = 1",
        "protocols.a2a.dedup_s = 0",
        "protocols.a2a.tasks_max = 1",
        "protocols.a2a.tasks_bytes_max = 2097152",
        "protocols.a2a.tasks_bytes_per_user_max = 1048576",
    ] {
        wait_until_unready(&standby, cause);
        [&owner, &standby].iter().for_each(|node| wait_for_log(node, cause));
    }
    // This node can learn the owner's settings only from the log.
    let off = "FRAMEGATE_LISTENERS__CLUSTER__ADDR";
    let mut unlinked = Gateway::spawn(options(&nats, "g2", MOMENT).env(off, "off"));
    wait_until_unready(&unlinked, "listeners.cluster is off");

    stop(&mut owner);
    [&standby, &unlinked].iter().for_each(|node| wait_for_log(node, NO_CLAIM));
    owner = Gateway::start_with(options(&nats, "g0", WEEK));
    assert_eq!(oldest_event(&owner), 1);
    assert_eq!([&standby, &unlinked].map(|node| node.metric(TAKEOVERS)), [0.0; 2]);

    // A cluster that is stopped and started takes the new settings.
    [&mut standby, &mut unlinked, &mut owner].into_iter().for_each(stop);
    let [lowered, _standby] = start(&nats, MOMENT);
    assert!(lowered.log().contains("the cluster was stopped, so this node's settings apply"));
    wait_until("retention", || (lowered.metric("framegate_messages_removed_total") >= 2.0).then_some(()));
}

#[test]
fn retention_is_raised_one_node_at_a_time_and_lowered_only_on_request() {
    let nats = Nats::single();
    let [old] = start(&nats, MOMENT);
    let mut new = Gateway::start_with(options(&nats, "g1", WEEK));
    wait_for_log(&old, "node g1 differs in limits.topic_age_ms_max");
    hand_over(&old, "0", "g1").expect("handed over");
    // The node that has the old limit goes on serving clients, but cannot become the owner.
    wait_for_owner(&old, 0, "g1");
    old.http().publish("t", &numbered_event(1));
    let error = hand_over(&new, "0", "g0").expect_err("refused");
    assert!(error.contains("cannot take the shard: limits.topic_age_ms_max = 1 is below"), "{error}");
    stop(&mut new);
    wait_for_log(&old, NO_CLAIM);
    new = Gateway::start_with(options(&nats, "g1", WEEK));
    assert_eq!((oldest_event(&new), old.metric(TAKEOVERS)), (json!(1), 1.0));

    let deliberate = options(&nats, "g2", MOMENT).env("FRAMEGATE_CLUSTER__ALLOW_LOWER_RETENTION", "true");
    let lowered = Gateway::start_with(deliberate);
    hand_over(&new, "0", "g2").expect("handed over");
    wait_until("retention", || (lowered.metric("framegate_messages_removed_total") >= 2.0).then_some(()));
}
