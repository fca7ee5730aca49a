//! An agent that consumes its queue sees the gateway's `user-id` only on the requests that were checked for it.

use harness::amqp_spec::{BASIC_REJECT, CONNECTION_OPEN_OK, DURABLE, EXCLUSIVE, property};
use harness::peers::amqp::{Amqp, Field, args};
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const USER: &str = "framegate.a2a";
const A: &str = "a2a/agents/a/requests";
const B: &str = "a2a/agents/b/requests";

/// Starts a server with the agents `a` and `b`, and with a user who has the gateway's name.
fn start() -> Gateway {
    let config = format!(
        "auth.allow_anonymous = true\n[protocols.a2a]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']\n\
         [[auth.users]]\nname = '{USER}'\npassword = 'p'\npermissions = [{{ write = '.*' }}]\n\
         [[auth.users]]\nname = 'guest'\npassword = 'guest'\n\
         permissions = [{{ configure = '.*', write = '.*', read = '.*' }}]\n"
    );
    let gateway = Gateway::start_with(Options::default().config(&config));
    for agent in ["a", "b"] {
        gateway.http().put(&format!("/a2a/agents/{agent}/card"), json!({}));
    }
    gateway
}

fn call(gateway: &Gateway, agent: &str) {
    gateway.http().post("/a2a/tasks", json!({"targetAgent": agent, "message": "x"}));
}

/// Leases the next message of a queue, and returns its delivery tag and its `user-id`.
fn next(client: &mut Amqp, queue: &str) -> (u64, Option<String>) {
    let (method, content) = wait_until("a request", || client.get(queue));
    (method.longlong_at(0), content.text(property::USER_ID))
}

#[test]
fn a_dead_lettered_request_has_the_user_id_only_in_its_own_queue() {
    let gateway = start();
    for (name, from, to) in [("a", A, B), ("b", B, A)] {
        let definition = json!({"dead-letter-exchange": "", "dead-letter-routing-key": to});
        gateway.admin().put(&format!("/policies/{name}"), json!({"pattern": from, "definition": definition}));
    }
    call(&gateway, "a");
    let mut client = Amqp::connect(&gateway.address("amqp"));
    for (queue, expected) in [(A, Some(USER)), (B, None), (A, Some(USER)), (B, None)] {
        let (tag, user) = next(&mut client, queue);
        assert_eq!(user.as_deref(), expected, "{queue}");
        client.send_method(1, BASIC_REJECT, args().longlong(tag).octet(0));
    }
}

#[test]
fn a_routed_or_relayed_request_has_no_user_id() {
    for to in [format!("queue:{B}"), format!("topic:{B}"), "exchange:amq.topic".to_owned()] {
        let gateway = start();
        gateway.admin().post("/bindings", json!({"exchange": "amq.topic", "queue": B, "key": "#"}));
        gateway.admin().post("/routes", json!({"from": format!("queue:{A}"), "to": to}));
        call(&gateway, "a");
        assert_eq!(next(&mut Amqp::connect(&gateway.address("amqp")), B).1, None, "{to}");
    }
}

#[test]
fn an_agents_reply_to_a_callers_address_has_no_user_id() {
    let body = json!({"jsonrpc": "2.0", "id": 1, "result": {"message": {"messageId": "m", "parts": []}}});
    let headers = "Content-Type: application/json\r\n";
    let agent =
        Receiver::with_all(move |_| Reaction::Respond(200, headers.to_owned(), body.to_string().into()));
    let gateway = start();
    gateway.http().put("/a2a/agents/a/card", json!({"url": agent.url()}));
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.publish(1, "", A, 0, &args().short(property::REPLY_TO).text(B).0, b"x");
    assert_eq!(next(&mut client, B).1, None);
}

#[test]
fn a_user_with_the_gateways_name_cannot_send_it_as_the_user_id() {
    let gateway = start();
    let mut client = Amqp::login_as(&gateway.address("amqp"), "/", format!("\0{USER}\0p").as_bytes());
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client.publish(1, "", A, 0, &[0, 0], b"own");
    client.publish(1, "", A, 0, &args().short(property::USER_ID).text(USER).0, b"forged");
    let summary = client.method().summary();
    assert!(summary.contains("user id 'framegate.a2a' is reserved"), "{summary}");
    let mut agent = Amqp::connect(&gateway.address("amqp"));
    assert_eq!(next(&mut agent, A).1, None);
    assert!(agent.get(A).is_none());
}

#[test]
fn the_data_of_a_request_cannot_be_replaced_as_that_of_a_job() {
    let gateway = start();
    call(&gateway, "a");
    let list = format!("GET /queues/{}/jobs/list", A.replace('/', "%2F"));
    let jobs = gateway.http_on("bunqueue-http").send(&list, &Value::Null).json();
    let route = format!("PUT /jobs/{}/data", jobs["jobs"][0]["id"].as_str().expect("a job"));
    let text =
        gateway.http_on("bunqueue-http").send(&route, &json!({"data": {"method": "CancelTask"}})).text();
    assert!(text.contains("is reserved for the server"), "{text}");
}

#[test]
fn an_agent_whose_queue_a_client_has_declared_is_refused_as_a_client_error() {
    let gateway = start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    let stream = [("x-queue-type", Field::Text("stream"))];
    for (agent, flags, arguments) in [("c", DURABLE, &[][..]), ("d", EXCLUSIVE, &[]), ("e", DURABLE, &stream)]
    {
        let queue = format!("a2a/agents/{agent}/requests");
        client.send_declare(1, &queue, flags, arguments);
        assert_eq!(client.method().summary(), "50.11");
        let response = gateway.http().send(&format!("PUT /a2a/agents/{agent}/card"), &json!({}));
        assert!(response.status == 400 && response.text().contains(&queue), "{}", response.text());
    }
}
