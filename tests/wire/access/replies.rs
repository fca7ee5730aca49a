//! The replies that the gateway publishes for agents and job workers reach exactly the topics that they may write.

use harness::peers::mqtt;
use harness::receiver::{Reaction, Receiver};
use harness::{http, wait_until};
use serde_json::{Value, json};

use super::fixture::{Fixture, all_access, jwt};

const REQUESTS: &str = "a2a%2Fagents%2Falice%2Frequests";

fn start_agent() -> Receiver {
    let body = json!({"jsonrpc": "2.0", "id": 1, "result": {"message": {"messageId": "m", "parts": []}}});
    let headers = "Content-Type: application/json\r\n";

    Receiver::with_all(move |_| Reaction::Respond(200, headers.to_owned(), body.to_string().into()))
}

fn request(fixture: &Fixture, queue: &str, reply_to: &str) {
    let event = json!({"specversion": "1.0", "id": reply_to, "source": "/", "type": "t", "data": 1,
            "replyto": reply_to, "emcorrelationid": "c"});
    let headers = [("Authorization", "Bearer root"), ("Content-Type", "application/cloudevents+json")];
    let (address, path) = (fixture.gateway.address("http"), format!("/v1/queues/{queue}/events"));
    assert_eq!(http::request(&address, "POST", &path, &headers, event.to_string().as_bytes()).status, 202);
}

/// Sends requests whose reply addresses are topics, of which only `*.old` exist. Returns those that get a reply.
fn answered_topics(fixture: &Fixture, queue: &str, respond: impl Fn()) -> Vec<String> {
    for topic in ["alice.old", "bob.old"] {
        fixture.ok("root", "http", &format!("POST /v1/topics/{topic}/events"), json!(0));
    }
    let mut caller = mqtt::v5("").with_login("", "root").open(&fixture.gateway);
    for topic in ["alice.old", "alice.new", "bob.old", "bob.new"] {
        caller.subscribe(&topic.replace('.', "/"), 1);
    }
    for topic in ["alice.old", "alice.new", "bob.old", "bob.new"] {
        request(fixture, queue, topic);
        respond();
        wait_until("the request to be answered", || {
            let queue = fixture.ok("root", "http", &format!("GET /admin/v1/queues/{queue}"), Value::Null);
            (queue["ready"] == 0 && queue["unacked"] == 0).then_some(())
        });
    }
    caller.take_all().into_iter().map(|reply| reply.topic).collect()
}

/// A configured token and two JWTs that may write alice's topics, but not the default exchange.
fn responders() -> [String; 3] {
    let queues = ["a2a/agents/alice/*", "alice.jobs", "bob.*"].map(|name| all_access("queue", name)).concat();
    let with = |scope: &str| jwt("ann", &format!("{queues}{scope}"), 3600.0);
    ["alice".to_owned(), with("write:topic:alice.*"), with("write:%2F/amq.topic/alice.*")]
}

#[test]
fn an_agent_replies_to_the_topics_of_the_token_that_registered_it() {
    let agent = start_agent();
    for token in responders() {
        let fixture = Fixture::with_rabbitmq_scopes();
        fixture.ok(&token, "http", "PUT /a2a/agents/alice/card", json!({"url": agent.url()}));
        fixture.ok(&jwt("ann", &all_access("vhost", "/"), 7200.0), "http", "GET /a2a/agents", Value::Null);
        let topics = answered_topics(&fixture, REQUESTS, || {});
        assert_eq!(topics, ["alice/old", "alice/new"], "{token}");
    }
}

#[test]
fn a_worker_replies_to_its_topics() {
    for token in responders() {
        let fixture = Fixture::with_rabbitmq_scopes();
        fixture.messagex("root").declare("alice.jobs");
        let worker = |route: &str, body| fixture.ok(&token, "bunqueue-http", route, body);
        let topics = answered_topics(&fixture, "alice.jobs", || {
            let pulled = worker("POST /queues/alice.jobs/jobs/pull-batch", json!({"count": 1, "owner": "w"}));
            let id = pulled["jobs"][0]["id"].as_str().expect("a job");
            worker(&format!("POST /jobs/{id}/ack"), json!({"token": pulled["tokens"][0], "result": 1}));
        });
        assert_eq!(topics, ["alice/old", "alice/new"], "{token}");
    }
}

#[test]
fn a_request_waits_for_a_login_that_may_send_its_reply() {
    let (mut fixture, agent) = (Fixture::empty(), start_agent());
    let scopes = all_access("queue", "a2a/agents/alice/*");
    let (narrow, wide) = (jwt("ann", &scopes, 3600.0), jwt("ann", &format!("{scopes}write:queue:q"), 3600.0));
    fixture.ok(&wide, "http", "PUT /a2a/agents/alice/card", json!({"url": agent.url()}));
    fixture.gateway = fixture.gateway.kill_and_restart();
    fixture.ok("root", "http", "POST /admin/v1/queues", json!({"name": "q"}));
    request(&fixture, REQUESTS, "q");
    for (token, name, state) in [(narrow, REQUESTS, "delayed"), (wide, "q", "ready")] {
        fixture.ok(&token, "http", "GET /a2a/agents", Value::Null);
        wait_until(state, || {
            let queue = fixture.ok("root", "http", &format!("GET /admin/v1/queues/{name}"), Value::Null);
            (queue[state] == 1).then_some(())
        });
    }
}
