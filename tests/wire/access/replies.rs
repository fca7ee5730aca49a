//! The replies that the gateway publishes for agents and job workers reach exactly the topics that they may write.

use std::fs;
use std::sync::mpsc::{Sender, channel};

use harness::peers::mqtt;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

use super::fixture::{Fixture, all_access, jwt};

const REQUESTS: &str = "a2a%2Fagents%2Falice%2Frequests";

fn answer() -> Reaction {
    let body = json!({"jsonrpc": "2.0", "id": 1, "result": {"message": {"messageId": "m", "parts": []}}});
    Reaction::Respond(200, "Content-Type: application/json\r\n".to_owned(), body.to_string().into())
}

fn start_agent() -> Receiver {
    Receiver::with_all(|_| answer())
}

/// Registers an agent, and returns a function that waits for its next call. The result takes the response.
fn register_slow_agent(fixture: &Fixture, token: &str) -> impl Fn() -> Sender<Reaction> + use<> {
    let (sender, calls) = channel();
    fixture.receiver.react(move |_| {
        let (respond, response) = channel();
        let _ = sender.send(respond);
        response.recv().unwrap_or(Reaction::status(503))
    });
    fixture.gateway.http().token(token).put("/a2a/agents/alice/card", json!({"url": fixture.receiver.url()}));
    fixture.gateway.admin().token("root").post("/queues", json!({"name": "alice.replies"}));
    move || wait_until("a call", || calls.try_recv().ok())
}

fn wait_for_count(fixture: &Fixture, queue: &str, state: &str, count: u64) {
    wait_until(state, || {
        let queue = fixture.gateway.admin().token("root").get(&format!("/queues/{queue}"));
        (queue[state] == count).then_some(())
    });
}

fn request(fixture: &Fixture, queue: &str, reply_to: &str) {
    let event = json!({"specversion": "1.0", "id": reply_to, "source": "/", "type": "t", "data": 1,
            "replyto": reply_to, "emcorrelationid": "c"});
    let headers = [("Authorization", "Bearer root"), ("Content-Type", "application/cloudevents+json")];
    let address = fixture.gateway.address("http");
    let path = format!("/v1/queues/{queue}/events");
    assert_eq!(
        http::Client::new(&address)
            .headers(&headers)
            .send_text(&format!("POST {path}"), &event.to_string())
            .status,
        202
    );
}

/// Sends requests whose reply addresses are topics, of which only `*.old` exist. Returns those that get a reply.
fn answered_topics(fixture: &Fixture, queue: &str, respond: impl Fn()) -> Vec<String> {
    for topic in ["alice.old", "bob.old"] {
        fixture.gateway.http().token("root").post(&format!("/v1/topics/{topic}/events"), json!(0));
    }
    let mut caller = mqtt::v5("").with_login("", "root").open(&fixture.gateway);
    for topic in ["alice.old", "alice.new", "bob.old", "bob.new"] {
        caller.subscribe(&topic.replace('.', "/"), 1);
    }
    for topic in ["alice.old", "alice.new", "bob.old", "bob.new"] {
        request(fixture, queue, topic);
        respond();
        wait_until("the request to be answered", || {
            let queue = fixture.gateway.admin().token("root").get(&format!("/queues/{queue}"));
            (queue["ready"] == 0 && queue["unacked"] == 0).then_some(())
        });
    }
    caller.take_all().into_iter().map(|reply| reply.topic).collect()
}

/// Returns tokens with each kind of write permission, and the topics that their replies must reach.
fn responders() -> [(String, &'static [&'static str]); 7] {
    let queues = ["a2a/agents/alice/*", "alice.jobs", "bob.*"].map(|name| all_access("queue", name)).concat();
    let with = |scope: &str| jwt("ann", &format!("{queues}{scope}"), 3600.0);
    let own = &["alice/old", "alice/new"];
    [
        ("alice".to_owned(), own),
        ("tina".to_owned(), &["bob/old", "bob/new"]),
        (with(""), &[]),
        (with("write:topic:alice.*"), own),
        (with("write:%2F/amq.topic/alice.*"), own),
        (with("write:exchange:amq.default"), &["alice/old", "bob/old"]),
        (with("write:exchange:amq.*"), &["alice/old", "alice/new", "bob/old", "bob/new"]),
    ]
}

#[test]
fn an_agent_replies_to_the_topics_of_the_token_that_registered_it() {
    let agent = start_agent();
    for (token, expected) in responders() {
        let fixture = Fixture::with_rabbitmq_scopes();
        fixture.gateway.http().token(&token).put("/a2a/agents/alice/card", json!({"url": agent.url()}));
        fixture.gateway.http().token(&jwt("ann", &all_access("vhost", "/"), 7200.0)).get("/a2a/agents");
        let topics = answered_topics(&fixture, REQUESTS, || {});
        assert_eq!(topics, expected, "{token}");
    }
}

#[test]
fn a_worker_replies_to_its_topics() {
    for (token, expected) in responders() {
        let fixture = Fixture::with_rabbitmq_scopes();
        fixture.messagex("root").declare("alice.jobs");
        let worker =
            |route: &str, body| fixture.gateway.http_on("bunqueue-http").token(&token).ok(route, &body);
        let topics = answered_topics(&fixture, "alice.jobs", || {
            let pulled = worker("POST /queues/alice.jobs/jobs/pull-batch", json!({"count": 1, "owner": "w"}));
            let id = pulled["jobs"][0]["id"].as_str().expect("a job");
            worker(&format!("POST /jobs/{id}/ack"), json!({"token": pulled["tokens"][0], "result": 1}));
        });
        assert_eq!(topics, expected, "{token}");
    }
}

#[test]
fn an_agent_replies_with_its_stored_grant_after_a_restart() {
    let mut fixture = Fixture::empty();
    let agent = start_agent();
    let scopes = all_access("queue", "a2a/agents/alice/*");
    let narrow = jwt("ann", &scopes, 3600.0);
    let wide = jwt("ann", &format!("{scopes}write:queue:q"), 3600.0);
    fixture.gateway.http().token(&wide).put("/a2a/agents/alice/card", json!({"url": agent.url()}));
    fixture.gateway = fixture.gateway.kill_and_restart();
    fixture.gateway.admin().token("root").post("/queues", json!({"name": "q"}));
    fixture.gateway.http().token(&narrow).get("/a2a/agents");
    request(&fixture, REQUESTS, "q");
    wait_for_count(&fixture, "q", "ready", 1);
}

#[test]
fn an_agent_follows_the_current_permissions_of_its_token() {
    let options = |tokens: &[(&str, &str)]| {
        tokens.iter().fold(Fixture::options(None), |options, (secret, topics)| {
            options.config(&format!(
                "[[auth.tokens]]\nname = 'app'\ntoken = '{secret}'\n\
                 permissions = [{{ configure = 'a2a/.*', read = 'a2a/.*', write = '{topics}' }}]\n"
            ))
        })
    };
    let agent = start_agent();
    let narrow = ("own", "alice.*");
    let sibling = ("other", ".*");
    for (before, after) in [
        (vec![("own", "bob.*"), sibling], vec![narrow, sibling]),
        (vec![narrow], vec![narrow, sibling]),
        (vec![narrow, sibling], vec![sibling]),
        (vec![narrow], vec![("rotated", "alice.*"), sibling]),
        (vec![("own", "bob.*")], vec![("rotated", "alice.*")]),
    ] {
        let mut fixture = Fixture::with(Gateway::start_with(options(&before)));
        fixture.gateway.http().token("own").put("/a2a/agents/alice/card", json!({"url": agent.url()}));
        fixture.gateway = fixture.gateway.kill_and_restart_with(options(&after));
        let topics = answered_topics(&fixture, REQUESTS, || {});
        assert_eq!(topics, ["alice/old", "alice/new"], "{before:?}, then {after:?}");
    }
}

#[test]
fn a_failure_is_reported_despite_narrower_logins_during_the_call() {
    let fixture = Fixture::empty();
    let scopes = all_access("queue", "a2a/agents/alice/*");
    let wide = jwt("ann", &format!("{scopes}write:queue:alice.replies"), 3600.0);
    let next_call = register_slow_agent(&fixture, &wide);
    request(&fixture, REQUESTS, "alice.replies");
    let call = next_call();
    for lifetime_s in [4000.0, 5000.0, 6000.0, 7000.0] {
        fixture.gateway.http().token(&jwt("ann", &scopes, lifetime_s)).get("/a2a/agents");
    }
    call.send(Reaction::status(400)).unwrap();
    wait_for_count(&fixture, "alice.replies", "ready", 1);
}

#[test]
fn an_agents_reply_waits_for_the_end_of_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let low = dir.path().join("low");
    let options = Fixture::options(None)
        .env("FRAMEGATE_FAULTS", &format!("low-when={}", low.display()))
        .config("[limits]\nlook_every_ms = 10\n");
    let fixture = Fixture::with(Gateway::start_with(options));
    let next_call = register_slow_agent(&fixture, "alice");
    request(&fixture, REQUESTS, "alice.replies");
    let call = next_call();
    request(&fixture, REQUESTS, "forbidden");
    fs::write(&low, "").unwrap();
    wait_until("the alarm", || {
        let metrics =
            fixture.gateway.http().token("root").open("GET /metrics", &Value::Null).finish().ok()?.text();
        metrics
            .lines()
            .any(|line| line.starts_with("framegate_held_disk_low") && line.ends_with(" 1"))
            .then_some(())
    });
    call.send(answer()).unwrap();
    // The later request needs no publish, so its ack shows that the first reply has met the alarm.
    next_call().send(answer()).unwrap();
    wait_for_count(&fixture, REQUESTS, "unacked", 1);
    fs::remove_file(&low).unwrap();
    wait_for_count(&fixture, "alice.replies", "ready", 1);
}
