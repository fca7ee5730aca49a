//! Jobs, header routing and routes do not let a user's dead letters into a forbidden topic.

use harness::receiver::{Reaction, Receiver};

use super::*;

/// Starts a server on which `ann` may write only `news.*`, and `*.work` dead-letters to `exchange`.
fn start(exchange: &str) -> Server {
    let ann =
        format!("tags = ['administrator']\n{ALL}\ntopic_permissions = [{{ write = 'news.*', read = '.*' }}]");
    let server = Server::start("", &[("ann", &ann)]);
    let definition = json!({"dead-letter-exchange": exchange});
    server.0.admin().token("root").put("/policies/p", json!({"pattern": "work$", "definition": definition}));
    server
}

/// Binds a new queue to `amq.fanout`, so that any key reaches it.
fn bind_new_queue(server: &Server, queue: &str) {
    server.0.admin().token("root").post("/queues", json!({"name": queue}));
    server.0.admin().token("root").post("/bindings", json!({"exchange": "amq.fanout", "queue": queue}));
}

fn publish_statuses(server: &Server) -> [u16; 2] {
    ["pay.x", "news.x"].map(|key| {
        server
            .0
            .http()
            .token("ann")
            .open(&format!("POST /v1/exchanges/amq.fanout/events?key={key}"), &json!(1))
            .status
    })
}

fn add_route(server: &Server, user: &str, from: &str, to: &str) -> u16 {
    server.0.admin().token(user).open("POST /routes", &json!({"from": from, "to": to})).status
}

#[test]
fn jobs_are_checked_with_the_name_of_their_queue() {
    let server = start("amq.topic");
    let is_ok = |user: &str, route: &str, body: Value| {
        let response = server.0.http_on("bunqueue-http").token(user).send(route, &body);
        serde_json::from_slice::<Value>(&response.body).expect("JSON")["ok"] == true
    };
    for (queue, is_allowed) in [("pay.work", false), ("news.work", true), ("pay.other", true)] {
        let push = format!("POST /queues/{queue}/jobs");
        assert_eq!(is_ok("ann", &push, json!({"data": 1})), is_allowed, "new queue {queue}");
        assert!(is_ok("root", &push, json!({"data": 1, "jobId": queue})));
        let cron = json!({"name": queue, "queue": queue, "data": 1, "repeatEvery": 60_000});
        let update = format!("PUT /jobs/{queue}/data");
        for (route, body) in
            [(&*push, json!({"data": 1})), ("POST /crons", cron), (&update, json!({"data": 2}))]
        {
            assert_eq!(is_ok("ann", route, body), is_allowed, "{route} for {queue}");
        }
    }
}

#[test]
fn a_publish_that_creates_its_queue_is_checked() {
    let server = start("amq.topic");
    let is_refused = |queue| server.stomp_error("ann", "SEND", &[("destination", queue)]).is_some();
    assert_eq!(["/queue/pay.work", "/queue/news.work"].map(is_refused), [true, false]);
}

#[test]
fn a_commit_checks_the_queues_that_its_publishes_were_routed_to() {
    for (key, expected) in [("pay.x", CHANNEL_CLOSE), ("news.x", TX_COMMIT_OK)] {
        let server = start("amq.topic");
        bind_new_queue(&server, "first");
        let mut client = Amqp::login_as(&server.0.address("amqp"), "/", b"\0ann\0ann");
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client.send_method(1, TX_SELECT, args());
        client.expect_method(TX_SELECT_OK);
        client.publish(1, "amq.fanout", key, 0, NO_PROPERTIES, b"");
        client.send_method(
            1,
            QUEUE_UNBIND,
            args().short(0).text("first").text("amq.fanout").text("").table(&[]),
        );
        client.expect_method(QUEUE_UNBIND_OK);
        let definition = json!({"dead-letter-exchange": "amq.topic"});
        server
            .0
            .admin()
            .token("root")
            .put("/policies/q", json!({"pattern": "^first$", "definition": definition}));
        client.send_method(1, TX_COMMIT, args());
        client.expect_method(expected);
    }
}

#[test]
fn header_bindings_are_followed() {
    let server = start("amq.headers");
    bind_new_queue(&server, "work");
    assert_eq!(publish_statuses(&server), [202, 202]);
    let binding = json!({"exchange": "amq.headers", "to_exchange": "amq.topic", "arguments": {"a": "b"}});
    server.0.admin().token("root").ok("POST /bindings", &binding);
    assert_eq!(publish_statuses(&server), [403, 202]);
    assert_eq!(add_route(&server, "ann", "queue:first", "queue:work"), 403);
}

#[test]
fn routes_are_checked_and_followed() {
    let server = start("amq.topic");
    bind_new_queue(&server, "first");
    assert_eq!(add_route(&server, "ann", "queue:first", "jobs:work"), 403);
    // These keys have already passed through the exchange.
    assert_eq!(add_route(&server, "ann", "topic:news.in", "queue:work"), 201);
    assert_eq!(add_route(&server, "ann", "queue:first", "queue:second"), 201);
    assert_eq!(add_route(&server, "ann", "queue:second", "queue:work"), 403);
    assert_eq!(publish_statuses(&server), [202, 202]);
    assert_eq!(add_route(&server, "root", "queue:second", "queue:work"), 201);
    assert_eq!(publish_statuses(&server), [403, 202]);
}

#[test]
fn relays_that_keep_keys_are_followed() {
    let server = start("amq.topic");
    bind_new_queue(&server, "first");
    server.0.admin().token("root").post("/queues", json!({"name": "work"}));
    server.0.admin().token("root").put("/vhosts/other", json!({}));
    server.0.admin().token("root").post("/queues?vhost=other", json!({"name": "work"}));
    let policy = json!({"pattern": "work", "definition": {"dead-letter-exchange": "amq.topic"}});
    server.0.admin().token("root").ok("PUT /policies/p?vhost=other", &policy);
    server.0.admin().token("root").post("/bindings", json!({"exchange": "amq.headers", "queue": "work"}));
    for (vhost, mut relay, status) in [
        ("%2F", json!({"to": "exchange:amq.topic"}), 403),
        ("%2F", json!({"to": "exchange:amq.headers"}), 403),
        ("%2F", json!({"to": "queue:work", "to_vhost": "other"}), 403),
        ("other", json!({"to": "queue:work", "from_vhost": "/"}), 403),
        ("%2F", json!({"to": "exchange:amq.topic", "to_key": "pay.fixed"}), 202),
        ("%2F", json!({"to": "queue:work", "to_key": "work"}), 202),
        ("%2F", json!({"to": "exchange:amq.direct"}), 202),
    ] {
        relay["name"] = json!("r");
        relay["from"] = json!("queue:first");
        server.0.admin().token("root").ok(&format!("POST /routes?vhost={vhost}"), &relay);
        assert_eq!(publish_statuses(&server), [status, 202], "{relay}");
        server.0.admin().token("root").delete(&format!("/routes/r?vhost={vhost}"));
        assert_eq!(publish_statuses(&server), [202, 202], "{relay}");
    }
}

#[test]
fn a_delayed_publish_is_checked_like_an_immediate_one() {
    let server = start("amq.topic");
    server.0.admin().token("root").post("/queues", json!({"name": "work"}));
    let properties = args().short(property::HEADERS).table(&[("x-delay", Field::Int(60_000))]).0;
    for (name, mut binding) in [("a", json!({"queue": "work"})), ("b", json!({"to_exchange": "amq.topic"}))] {
        let arguments = json!({"x-delayed-type": "fanout"});
        server
            .0
            .admin()
            .token("root")
            .post("/exchanges", json!({"name": name, "kind": "x-delayed-message", "arguments": arguments}));
        let is_refused = |key: &str| {
            let summary = server.amqp("ann", |client| client.publish(1, name, key, 0, &properties, b""));
            summary.contains("ACCESS_REFUSED")
        };
        assert!(!is_refused("pay.x"));
        binding["exchange"] = json!(name);
        server.0.admin().token("root").ok("POST /bindings", &binding);
        assert_eq!(["pay.x", "news.x"].map(is_refused), [true, false], "{name}");
    }
}

fn may_declare(server: &Server, queue: &str, exchange: &'static str, key: Option<&'static str>) -> bool {
    let mut arguments = vec![("x-dead-letter-exchange", Field::Text(exchange))];
    arguments.extend(key.map(|key| ("x-dead-letter-routing-key", Field::Text(key))));
    !server
        .amqp("ann", |client| client.send_declare(1, queue, DURABLE, &arguments))
        .contains("ACCESS_REFUSED")
}

#[test]
fn a_checked_dead_letter_key_gets_no_later_way_into_the_exchange() {
    let server = start("amq.topic");
    bind_new_queue(&server, "work");
    server.0.admin().token("root").post("/exchanges", json!({"name": "own", "kind": "fanout"}));
    assert!(may_declare(&server, "first", "own", Some("pay.x")));
    let bind = |source: &str, target: &str| {
        let binding = json!({"exchange": source, "to_exchange": target, "key": "news.x"});
        server.0.admin().token("ann").open("POST /bindings", &binding).status
    };
    assert_eq!(
        [bind("own", "amq.fanout"), bind("own", "amq.direct"), bind("amq.topic", "amq.fanout")],
        [403, 201, 201]
    );
    let may_alternate = |alternate: &'static str| {
        let table = [("alternate-exchange", Field::Text(alternate))];
        let declare = args().short(0).text("late").text("direct").octet(0).table(&table);
        !server
            .amqp("ann", |client| client.send_method(1, EXCHANGE_DECLARE, declare))
            .contains("ACCESS_REFUSED")
    };
    assert_eq!(["amq.fanout", "amq.direct"].map(may_alternate), [false, true]);

    // The default exchange leads to a queue as soon as that is declared.
    assert!(may_declare(&server, "second", "", Some("pay.late")));
    assert_eq!(
        ["pay.late", "news.late"].map(|queue| may_declare(&server, queue, "amq.fanout", None)),
        [false, true]
    );
    assert_eq!(
        ["pay.work", "news.work"].map(|key| may_declare(&server, "third", "", Some(key))),
        [false, true]
    );
}

#[test]
fn a_dead_letter_key_is_checked_against_alternate_exchanges_that_it_may_take_later() {
    let server = start("amq.topic");
    let table = [("alternate-exchange", Field::Text("amq.topic"))];
    let declare = args().short(0).text("bound").text("fanout").octet(0).table(&table);
    server.amqp("root", |client| client.send_method(1, EXCHANGE_DECLARE, declare));
    server.0.admin().token("root").post("/queues", json!({"name": "q"}));
    server.0.admin().token("root").post("/bindings", json!({"exchange": "bound", "queue": "q"}));
    assert_eq!(
        ["pay.x", "news.x"].map(|key| may_declare(&server, "first", "bound", Some(key))),
        [false, true]
    );

    assert!(may_declare(&server, "second", "late", Some("pay.x")));
    server
        .0
        .admin()
        .token("root")
        .put("/policies/a", json!({"pattern": "^late$", "definition": {"alternate-exchange": "amq.topic"}}));
    assert_eq!(
        ["pay.x", "news.x"].map(|key| may_declare(&server, "third", "late", Some(key))),
        [false, true]
    );
}

#[test]
fn a_published_key_is_checked_against_the_alternate_that_a_policy_gives_a_missing_exchange() {
    let server = start("amq.topic");
    // Unlike the admin API's route for policies, an import accepts a missing exchange.
    let definition = json!({"dead-letter-exchange": "late"});
    let policy = json!({"vhost": "/", "name": "p", "pattern": "work$", "definition": definition});
    server.0.admin().token("root").post("/definitions", json!({"policies": [policy]}));
    bind_new_queue(&server, "work");
    assert_eq!(publish_statuses(&server), [202, 202]);
    for (pattern, status) in [("^unrelated$", 202), ("^late$", 403)] {
        let definition = json!({"alternate-exchange": "amq.topic"});
        server
            .0
            .admin()
            .token("root")
            .put("/policies/a", json!({"pattern": pattern, "definition": definition}));
        assert_eq!(publish_statuses(&server), [status, 202], "{pattern}");
    }
}

#[test]
fn the_target_of_a_route_is_checked_as_it_could_be_declared_again() {
    let server = start("amq.topic");
    bind_new_queue(&server, "first");
    assert!(may_declare(&server, "work", "amq.topic", Some("news.dead")));
    assert_eq!(add_route(&server, "ann", "queue:first", "queue:work"), 403);
    assert_eq!(add_route(&server, "root", "queue:first", "queue:work"), 201);
    assert_eq!(publish_statuses(&server), [403, 202]);

    assert!(may_declare(&server, "news.target", "amq.fanout", None));
    assert_eq!(add_route(&server, "root", "queue:second", "queue:news.target"), 201);
    assert!(!may_declare(&server, "news.target", "amq.fanout", None));
}

#[test]
fn routes_are_followed_through_a_missing_queue() {
    let server = start("amq.topic");
    bind_new_queue(&server, "first");
    for queue in ["second", "work"] {
        server.0.admin().token("root").post("/queues", json!({"name": queue}));
    }
    assert_eq!(add_route(&server, "root", "queue:first", "queue:second"), 201);
    assert_eq!(add_route(&server, "root", "queue:second", "queue:work"), 201);
    // The limit keeps the routes from declaring the queue again.
    server.0.admin().token("root").put("/limits", json!({"queues_max": 2}));
    server.0.admin().token("root").delete("/queues/second");
    assert_eq!(publish_statuses(&server), [403, 202]);
    assert!(!may_declare(&server, "third", "", Some("second")));
}

#[test]
fn a_key_that_is_forwarded_to_the_default_exchange_is_checked_against_a_missing_queue() {
    let server = start("amq.topic");
    server
        .0
        .admin()
        .token("root")
        .put("/policies/d", json!({"pattern": "^first$", "definition": {"dead-letter-exchange": ""}}));
    bind_new_queue(&server, "first");
    let publish = |key| {
        server
            .0
            .http()
            .token("ann")
            .open(&format!("POST /v1/exchanges/amq.fanout/events?key={key}"), &json!(1))
            .status
    };
    assert_eq!(["pay.work", "news.work", "pay.other"].map(publish), [403, 202, 202]);
}

#[test]
fn several_keys_that_are_forwarded_to_the_default_exchange_must_all_be_allowed() {
    let server = start("");
    bind_new_queue(&server, "work");
    let is_refused = |copies: &'static [&'static str]| {
        let headers = [("CC", Field::List(copies))];
        let properties = args().short(property::HEADERS).table(&headers).0;
        let publish = |client: &mut Amqp| client.publish(1, "amq.fanout", "news.late", 0, &properties, b"");
        server.amqp("ann", publish).contains("ACCESS_REFUSED")
    };
    assert_eq!([is_refused(&["pay.x"]), is_refused(&["news.x"])], [true, false]);
}

#[test]
fn routes_are_followed_from_a_stream() {
    let server = start("amq.topic");
    server.0.admin().token("root").post("/topics", json!({"name": "news.stream"}));
    server
        .0
        .admin()
        .token("root")
        .post("/bindings", json!({"exchange": "amq.fanout", "queue": "news.stream"}));
    let bind = || {
        let binding = args().short(0).text("news.stream").text("amq.direct").text("k").octet(0).table(&[]);
        !server.amqp("ann", |client| client.send_method(1, QUEUE_BIND, binding)).contains("ACCESS_REFUSED")
    };
    let publish_with_copy = || {
        let properties = args().short(property::HEADERS).table(&[("CC", Field::List(&["pay.x"]))]).0;
        let publish = |client: &mut Amqp| client.publish(1, "", "news.stream", 0, &properties, b"");
        !server.amqp("ann", publish).contains("ACCESS_REFUSED")
    };
    assert_eq!((publish_statuses(&server), bind(), publish_with_copy()), ([202, 202], true, true));
    assert_eq!(add_route(&server, "root", "topic:news.#", "queue:work"), 201);
    assert_eq!((publish_statuses(&server), bind(), publish_with_copy()), ([403, 202], false, false));
}

#[test]
fn a_relay_is_followed_while_its_source_exchange_is_missing() {
    let server = start("amq.topic");
    server.0.admin().token("root").post("/exchanges", json!({"name": "own", "kind": "fanout"}));
    assert_eq!(add_route(&server, "root", "exchange:own", "exchange:amq.topic"), 201);
    server.0.admin().token("root").delete("/exchanges/own");
    assert_eq!(["pay.x", "news.x"].map(|key| may_declare(&server, "first", "own", Some(key))), [false, true]);
}

#[test]
fn a_dead_letter_exchange_is_checked_with_the_key_of_a_policy() {
    let server = start("amq.topic");
    bind_new_queue(&server, "work");
    let definition = json!({"dead-letter-exchange": "amq.direct", "dead-letter-routing-key": "pay.x"});
    server
        .0
        .admin()
        .token("root")
        .put("/policies/k", json!({"pattern": "^news.keyed$", "definition": definition}));
    assert_eq!(
        ["news.keyed", "news.other"].map(|queue| may_declare(&server, queue, "amq.fanout", None)),
        [false, true]
    );
}

#[test]
fn a_call_to_an_agent_is_checked_with_the_name_of_its_queue() {
    let server = start("amq.topic");
    let card = json!({"name": "x", "description": "x"});
    assert!(server.0.http().token("root").open("PUT /a2a/agents/x/card?via=queue", &card).status < 300);
    let call = |user: &str| {
        let message = json!({"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "x"}]});
        let body = json!({"message": message, "configuration": {"returnImmediately": true}});
        server.0.http().token(user).open("POST /a2a/agents/x/message:send", &body).status
    };
    assert_eq!(call("ann"), 200);
    server
        .0
        .admin()
        .token("root")
        .put("/policies/a", json!({"pattern": "^a2a/", "definition": {"dead-letter-exchange": "amq.topic"}}));
    assert_eq!(["ann", "root"].map(call), [403, 200]);
}

#[test]
fn an_agents_reply_is_checked_with_the_token_that_registered_it() {
    let body = json!({"jsonrpc": "2.0", "id": 1, "result": {"message": {"messageId": "m", "parts": []}}});
    let headers = "Content-Type: application/json\r\n";
    let agent =
        Receiver::with_all(move |_| Reaction::Respond(200, headers.to_owned(), body.to_string().into()));
    let config = format!(
        "[protocols.a2a]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']\n\
         [[auth.tokens]]\nname = 'ann'\ntoken = 'narrow'\n{ALL}\n\
         topic_permissions = [{{ write = 'news.*', read = '.*' }}]\n"
    );
    let server = Server::start(&config, &[("ann", ALL)]);
    let definition = json!({"dead-letter-exchange": "amq.topic"});
    server.0.admin().token("root").put("/policies/p", json!({"pattern": "work$", "definition": definition}));
    assert_eq!(
        server.0.http().token("narrow").open("PUT /a2a/agents/x/card", &json!({"url": agent.url()})).status,
        200
    );

    let names = ["news.work", "pay.work"];
    let requests = "a2a%2Fagents%2Fx%2Frequests";
    for name in names {
        server.0.admin().token("root").post("/queues", json!({"name": name}));
        let event =
            json!({"specversion": "1.0", "id": name, "source": "/", "type": "t", "replyto": name, "data": 1});
        let headers = [("Authorization", "Bearer root"), ("Content-Type", "application/cloudevents+json")];
        let address = server.0.address("http");
        let path = format!("/v1/queues/{requests}/events");
        assert_eq!(
            http::Client::new(&address)
                .headers(&headers)
                .send_text(&format!("POST {path}"), &event.to_string())
                .status,
            202
        );
    }
    let queue = |name: &str| server.0.admin().token("root").get(&format!("/queues/{name}"));
    harness::wait_until("both requests to be answered", || {
        Some(queue(requests)).filter(|queue| queue["ready"] == 0 && queue["unacked"] == 0)
    });
    assert_eq!(names.map(|name| queue(name)["ready"].take()), [1, 0]);
}
