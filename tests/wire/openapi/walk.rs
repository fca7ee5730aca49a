//! Every operation that changes something refuses an unknown parameter or member, and then has changed nothing.

use std::collections::BTreeSet;
use std::mem::replace;

use harness::http::{Client, Response};
use harness::peers::mqtt;
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Map, Value, json};

use crate::access::fixture::{JWT_SECRET, jwt};

/// The underscores also make it an invalid attribute of a CloudEvent, whose other unknown members are extensions.
const UNKNOWN: &str = "no_such_input";
/// Members whose objects hold names of the user's choice, or follow the rules of RabbitMQ or JSON Schema.
const FREE_FORM: [&str; 7] = ["arguments", "data", "definition", "exact", "headers", "queues", "schema"];
/// Parts of the names of members that change with time alone.
const CLOCKS: [&str; 4] = ["rate", "idle_", "offline_", "oldest_"];

const CONFIG: &str = r#"
[cluster]
node = "g0"
[listeners]
mqtt.addr = "127.0.0.1:0"
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ["127.0.0.0/8"]
callback_url = "http://hooks.example"
[[auth.tokens]]
name = "root"
token = "root"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
"#;

/// A line of `changes.txt`.
struct Change {
    id: &'static str,
    is_visible: bool,
    status: u16,
    route: String,
    body: Value,
}

/// A server with an object for each operation to change.
struct Server {
    gateway: Gateway,
    root: Client,
    receiver: Receiver,
    /// Logins that an operation ends.
    tokens: [String; 2],
    /// The generated ids, by their placeholder.
    ids: Vec<(&'static str, String)>,
    _streams: [Sse; 2],
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl Server {
    fn start() -> Self {
        let keys = format!("[{{ algorithm = 'HS256', secret = '{JWT_SECRET}' }}]");
        let jwt_config = format!("[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\nkeys = {keys}\n");
        let gateway = Gateway::start_with(Options::default().config(CONFIG).config(&jwt_config));
        let root = gateway.http().token("root");
        let admin = root.clone().admin();

        let closed = root.subscribe("topic=quiet");
        let connection = wait_until("the stream's connection", || {
            admin.get("/connections?clients_only=true")["connections"][0].get("id").map(text)
        });
        let stream = root.subscribe("topic=quiet");
        for queue in ["q", "leased", "idle"] {
            admin.post("/queues", json!({"name": queue}));
        }
        for path in ["queues/q", "queues/q", "queues/q", "queues/q", "queues/leased", "topics/t", "topics/t"]
        {
            root.post(&format!("/v1/{path}/events"), json!("x"));
        }
        let messages = admin.get("/queues/q/messages")["messages"].take();
        let leased = root.get("/v1/queues/leased/events?lease=3600");
        root.get("/v1/topics/t/events?group=g");
        root.post("/v1/topics/failed/events", json!("x"));
        for group in ["resent", "discarded"] {
            let events = root.get(&format!("/v1/topics/failed/events?group={group}&from=earliest&wait=20"));
            root.post("/v1/acks", json!({"nacks": [{"id": events[0]["framegateackid"], "requeue": false}]}));
        }
        mqtt::v5("device").stored().with_login("", "root").open(&gateway).disconnect();

        let jobs = gateway.http_on("bunqueue-http").token("root");
        jobs.post("/crons", json!({"name": "daily", "queue": "jobs", "data": 1, "repeatEvery": 86_400_000}));
        for id in ["failed0", "failed1"] {
            admin.post("/job-queues/jobs/jobs", json!({"id": id, "data": 1, "attempts_max": 1}));
            let ack_id = root.get("/v1/queues/jobs/events?max=1")[0]["framegateackid"].take();
            root.post("/v1/acks", json!({"nacks": [{"id": ack_id, "error": "failed"}]}));
        }

        // This receiver postpones its consent to the first webhook.
        let receiver = Receiver::with_all(|_| Reaction::status(200));
        root.post("/v1/subscriptions", json!({"config": {"topic": "quiet"}, "sink": receiver.url()}));
        let callback =
            receiver.requests()[0].header("webhook-request-callback").replace("http://hooks.example", "");
        receiver.react(|_| Reaction::status(204));
        let webhook =
            root.post("/v1/subscriptions", json!({"config": {"topic": "hooked"}, "sink": receiver.url()}));
        root.post("/v1/topics/hooked/events", json!("x"));
        let deliveries = format!("/v1/subscriptions/{}/deliveries", text(&webhook["id"]));
        let attempt = wait_until("the delivery", || root.get(&deliveries)["deliveries"].get(0).cloned());

        let token = admin.post("/tokens", json!({"name": "old"}));
        let ids = vec![
            ("$ack", text(&leased[0]["framegateackid"])),
            ("$callback", callback),
            ("$connection", connection),
            ("$ref", text(&attempt["ref"])),
            ("$seq0", text(&messages[0]["seq"])),
            ("$seq1", text(&messages[1]["seq"])),
            ("$sink", receiver.url()),
            ("$stream", stream.header("framegate-stream").expect("the stream's id").to_owned()),
            ("$webhook", text(&webhook["id"])),
        ];
        let tokens = [text(&token["token"]), jwt("ann", "read:topic:t", 3600.0)];
        Self { gateway, root, receiver, tokens, ids, _streams: [closed, stream] }
    }

    fn changes(&self) -> Vec<Change> {
        let lines =
            include_str!("changes.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let parse = |line: &'static str| {
            let (id, rest) = line.split_once(' ').expect(line);
            let rest = self.ids.iter().fold(rest.to_owned(), |rest, (name, id)| rest.replace(name, id));
            let columns: Vec<_> = rest.splitn(4, ' ').collect();
            Change {
                id: id.trim_end_matches('?'),
                is_visible: !id.ends_with('?'),
                status: columns[0].parse().expect(line),
                route: columns[1..3].join(" "),
                body: columns.get(3).map_or(Value::Null, |body| serde_json::from_str(body).expect(line)),
            }
        };
        lines.map(parse).collect()
    }

    /// Returns the id, the method and the path of each documented operation that changes something.
    fn operations(&self) -> BTreeSet<(String, String, String)> {
        let mut operations = BTreeSet::new();
        for document in ["/v1/openapi.json", "/admin/v1/openapi.json"].map(|path| self.root.get(path)) {
            for (path, item) in document["paths"].as_object().expect("paths") {
                for (method, operation) in item.as_object().expect("operations") {
                    if !matches!(method.as_str(), "get" | "head") {
                        operations.insert((
                            text(&operation["operationId"]),
                            method.to_uppercase(),
                            path.clone(),
                        ));
                    }
                }
            }
        }
        operations
    }

    fn send(&self, route: &str, body: &Value) -> Response {
        // Nobody replies to a request, which is therefore stored and times out.
        let mut client = self.root.clone().header("Prefer", "wait=0");
        if body.get("type").is_some() {
            client = client.header("Content-Type", "application/cloudevents+json");
        }
        client.send(route, body)
    }

    /// Returns everything that the APIs show of objects, messages and logins.
    fn state(&self) -> Map<String, Value> {
        let admin = self.root.clone().admin();
        let mut state = Map::new();
        let lists = "definitions groups job-queues limits operator-policies queues retained routes schedules sessions \
                     tokens topics job-queues/jobs/jobs";
        for list in lists.split_whitespace() {
            state.insert(list.to_owned(), admin.get(&format!("/{list}")));
        }
        // A webhook's sender leaves its group by itself, some time after its last delivery.
        let groups = state["groups"]["groups"].as_array_mut().expect("groups");
        for group in groups.iter_mut().filter(|group| text(&group["name"]).starts_with("webhook-")) {
            group["members"].take();
        }
        for path in ["queues/q", "queues/leased", "topics/t"] {
            state.insert(path.to_owned(), admin.get(&format!("/{path}/messages")));
        }
        let connections = admin.get("/connections?clients_only=true");
        state.insert("connections".to_owned(), harness::client::column(&connections["connections"], "id"));
        state.insert("webhooks".to_owned(), self.root.get("/v1/subscriptions"));
        state.insert("received".to_owned(), self.receiver.requests().len().into());
        let status = |token: &String| self.gateway.admin().token(token).fetch("/whoami").status;
        state.insert("logins".to_owned(), self.tokens.iter().map(status).collect());
        state.values_mut().for_each(remove_clocks);
        state
    }

    /// Returns the state once the effects of the last request have ended.
    fn settled_state(&self) -> Map<String, Value> {
        let mut last = self.state();
        wait_until("a stable state", || (replace(&mut last, self.state()) == last).then(|| last.clone()))
    }
}

fn remove_clocks(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|name, _| !CLOCKS.iter().any(|part| name.contains(part)));
            members.values_mut().for_each(remove_clocks);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_clocks),
        _ => {}
    }
}

/// Returns the JSON Pointers of the objects in a body whose members are the server's.
fn closed_objects(value: &Value, pointer: &str) -> Vec<String> {
    match value {
        Value::Object(members) => {
            let members = members.iter().filter(|(name, _)| !FREE_FORM.contains(&name.as_str()));
            let nested =
                members.flat_map(|(name, member)| closed_objects(member, &format!("{pointer}/{name}")));
            nested.chain([pointer.to_owned()]).collect()
        }
        Value::Array(items) => {
            let items = items.iter().enumerate();
            items.flat_map(|(index, item)| closed_objects(item, &format!("{pointer}/{index}"))).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the variants of a request that have one unknown parameter or member.
fn spoiled(Change { route, body, .. }: &Change) -> Vec<(String, Value)> {
    let separator = if route.contains('?') { '&' } else { '?' };
    let mut variants = vec![(format!("{route}{separator}{UNKNOWN}=1"), body.clone())];
    let body = if body.is_null() { &json!({}) } else { body };
    for pointer in closed_objects(body, "") {
        let mut body = body.clone();
        body.pointer_mut(&pointer).expect("an object")[UNKNOWN] = 1.into();
        variants.push((route.clone(), body));
    }
    variants
}

#[test]
fn every_change_refuses_unknown_input_and_then_has_changed_nothing() {
    let server = Server::start();
    let changes = server.changes();
    let mut untested = server.operations();
    assert!(untested.len() > 60, "{untested:?}");
    untested.retain(|(id, method, template)| {
        !changes.iter().any(|change| {
            let route = change.route.split('?').next().expect("a route");
            change.id == id && super::matches_template(&format!("{method} {template}"), route)
        })
    });
    assert!(untested.is_empty(), "add these operations to changes.txt: {untested:?}");

    let mut failures = Vec::new();
    let mut before = server.settled_state();
    for change in &changes {
        let id = change.id;
        for (route, body) in spoiled(change) {
            let response = server.send(&route, &body);
            if response.status != 400 || !response.text().contains(UNKNOWN) {
                failures.push(format!(
                    "{route} {body} was not refused: {} {}",
                    response.status,
                    response.text()
                ));
            }
        }
        for (name, after) in server.state().iter().filter(|(name, after)| before[*name] != **after) {
            failures.push(format!("a refused {id} has changed {name} from {} to {after}", before[name]));
        }
        // The request is otherwise valid, and the state would have shown its effect.
        let response = server.send(&change.route, &change.body);
        let after = server.settled_state();
        if response.status != change.status || change.is_visible == (after == before) {
            let effect = if after == before { "no" } else { "an" };
            failures.push(format!(
                "a valid {id} had {effect} effect: {} {}",
                response.status,
                response.text()
            ));
        }
        before = after;
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
