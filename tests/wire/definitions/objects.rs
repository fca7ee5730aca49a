//! Creates random objects of every kind through the documented operations.

use std::collections::{BTreeMap, BTreeSet};

use harness::Gateway;
use harness::client::Client;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Map, Value, json};

pub(super) const VHOSTS: [&str; 3] = ["/", "billing", "shop"];
/// Part of every secret that the objects have.
pub(super) const SECRET: &str = "MfKQ9r8GKYqrTwjUPD8ILPZI";
/// The rounds of each vhost, each of which creates one object of every kind.
const ROUNDS: usize = 4;

pub(super) struct Objects<'a> {
    gateway: &'a Gateway,
    rng: StdRng,
    root: Client,
    /// The method and the path of each documented operation that may create or change something.
    pub(super) operations: BTreeMap<String, (String, String)>,
    pub(super) used: BTreeSet<String>,
    /// The name and the password of each user, and the secret of each token.
    pub(super) logins: Vec<(Option<String>, String)>,
    /// Where relays and bridges connect, and webhooks deliver.
    peer: &'a str,
    vhost: &'static str,
}

impl<'a> Objects<'a> {
    pub(super) fn create(gateway: &'a Gateway, peer: &'a str, seed: u64) -> Self {
        let root = gateway.http().token("root");
        let mut operations = BTreeMap::new();
        for document in ["/v1/openapi.json", "/admin/v1/openapi.json"].map(|path| root.get(path)) {
            for (path, item) in document["paths"].as_object().expect("paths") {
                for method in ["post", "put", "patch"] {
                    if let Some(id) = item[method]["operationId"].as_str() {
                        operations.insert(id.to_owned(), (method.to_uppercase(), path.clone()));
                    }
                }
            }
        }
        let rng = StdRng::seed_from_u64(seed);
        let mut objects = Self {
            gateway,
            rng,
            root,
            operations,
            used: BTreeSet::new(),
            logins: Vec::new(),
            peer,
            vhost: "/",
        };
        for vhost in VHOSTS {
            let body = objects.some(json!({}), json!({"description": ["a <b>"], "tags": [["eu"]]}));
            objects.send("setVhost", &[vhost], body);
        }
        for (index, vhost) in VHOSTS.into_iter().enumerate() {
            objects.vhost = vhost;
            let max = objects.rng.random_range(100..200);
            let limits = objects.some(json!({"queues_max": max}), json!({"connections_max": [50]}));
            objects.send("setLimits", &[], limits);
            for round in 0..ROUNDS {
                objects.topology(round);
                objects.settings(round);
                objects.groups(round);
                objects.jobs(round);
                objects.routes(round);
                objects.access(index * ROUNDS + round);
                objects.webhooks(round);
            }
        }
        objects
    }

    /// Calls an operation with the parameters of its path.
    fn send(&mut self, id: &str, parameters: &[&str], body: Value) -> Value {
        let (method, template) = self.operations.get(id).expect(id);
        let mut parameters = parameters.iter();
        let fill = |segment: &'_ str| match segment.starts_with('{') {
            true => encode(parameters.next().expect(template)),
            false => segment.to_owned(),
        };
        let path = Vec::from_iter(template.split('/').map(fill)).join("/");
        let is_global = ["setVhost", "setUser", "createToken", "rotateToken", "setTokenScopes"].contains(&id);
        let query = if is_global { String::new() } else { format!("?vhost={}", encode(self.vhost)) };
        self.used.insert(id.to_owned());
        self.root.ok(&format!("{method} {path}{query}"), &body)
    }

    /// Adds about half of the `optional` members, each with one of its values.
    fn some(&mut self, mut body: Value, optional: Value) -> Value {
        for (member, values) in optional.as_object().expect("members") {
            if self.rng.random() {
                body[member] = self.one(values.clone());
            }
        }
        body
    }

    fn one(&mut self, values: Value) -> Value {
        values.as_array().and_then(|values| values.choose(&mut self.rng)).expect("values").clone()
    }

    fn topology(&mut self, n: usize) {
        let kind = ["direct", "topic", "fanout", "headers"][n];
        let optional = json!({"durable": [false], "internal": [true], "alternate": ["amq.fanout"]});
        let exchange = self.some(json!({"name": format!("x{n}"), "kind": kind}), optional);
        self.send("declareExchange", &[], exchange);
        let optional = json!({
            "durable": [false], "deliver_durable": [true], "dead_letter_exchange": ["amq.fanout"], "max_priority": [1, 9],
            "message_ttl_ms": [1, 90_500], "length_max": [0, 7], "bytes_max": [9_007_199_254_740_993_u64],
            "overflow": ["reject-publish"], "single_active": [true], "delivery_limit": [0, 3],
        });
        let queue = self.some(json!({"name": format!("q{n}")}), optional);
        self.send("declareQueue", &[], queue);
        let limits = json!({"age_ms_max": [0, 1500, 86_400_000], "bytes_max": [0, 1_000_000]});
        let topic = self.some(json!({"name": format!("t{n}")}), limits.clone());
        self.send("declareTopic", &[], topic);
        self.send(
            "declareTopic",
            &[],
            json!({"name": format!("s{n}"), "age_ms_max": 60_000, "bytes_max": 5000 + n}),
        );
        for target in ["q", "t", "s"] {
            let source = self.one(json!([format!("x{n}"), "amq.topic", "amq.framegate.event"]));
            let arguments = if source == "x3" { json!({"x-match": "any", "tier": 1.5}) } else { json!({}) };
            let key = format!("k{}.#", self.rng.random_range(0..9));
            let binding = json!({"exchange": source, "queue": format!("{target}{n}"), "key": key, "arguments": arguments});
            self.send("addBinding", &[], binding);
        }
        self.send(
            "addBinding",
            &[],
            json!({"exchange": "amq.direct", "to_exchange": format!("x{n}"), "key": "k"}),
        );
        // A topic may have the name of a queue.
        let shared = format!("both{n}");
        self.send("declareQueue", &[], json!({"name": shared}));
        self.send("declareTopic", &[], json!({"name": shared}));
        let retention = self.some(json!({"bytes_max": 70_000}), limits);
        self.send("setRetention", &[&shared], retention);
    }

    fn settings(&mut self, n: usize) {
        let name = format!("p{n}");
        let (apply_to, definition) = [
            ("queues", json!({"max-length": 5, "delivery-limit": 2})),
            ("topics", json!({"max-age": "90s"})),
            ("exchanges", json!({"alternate-exchange": "amq.fanout"})),
            ("all", json!({"message-ttl": 5000})),
        ][n]
            .clone();
        let pattern = self.one(json!(["^q", "[0-2]$", ""]));
        let policy =
            json!({"pattern": pattern, "apply_to": apply_to, "definition": definition, "priority": n});
        self.send("setPolicy", &[&name], policy);
        let max = self.rng.random_range(1..1000);
        self.send(
            "setOperatorPolicy",
            &[&name],
            json!({"pattern": format!("^q{n}$"), "definition": {"max-length": max}}),
        );
        let schema =
            json!({"pattern": format!("checked{n}.#"), "schema": {"type": "object", "maxProperties": max}});
        let schema = self.some(
            schema,
            json!({"mode": ["warn"], "types": [["paid"]], "apply_to": ["topics", "queues"], "check_formats": [false]}),
        );
        self.send("setSchema", &[&name], schema);
    }

    /// A group is created by its first member.
    fn groups(&mut self, n: usize) {
        let topic = self.one(json!([format!("t{n}"), format!("implicit{n}"), format!("orders{n}.*")]));
        let topic = topic.as_str().expect("a topic");
        let distribution = ["balanced", "sticky", "ordered", "filtered"][n];
        let mut query = format!("group=g{n}&distribution={distribution}&vhost={}&wait=0", encode(self.vhost));
        let options = [
            ("&maxAttempts=4", true),
            ("&scheduleMs=100,2000", true),
            ("&filter=%7B%22exact%22:%7B%22type%22:%22paid%22%7D%7D", n >= 2),
        ];
        for (option, is_allowed) in options {
            if is_allowed && (self.rng.random() || n == 3) {
                query += option;
            }
        }
        let response = self.root.fetch(&format!("/v1/topics/{topic}/events?{query}"));
        assert!(response.status < 300, "{query}: {}", response.text());
        if n == 0 || self.rng.random() {
            let retry = self.some(
                json!({"max_attempts": 9}),
                json!({"max_attempts": [null], "schedule_ms": [null, [5]]}),
            );
            self.send("setGroupRetry", &[topic, &format!("g{n}")], retry);
        }
    }

    fn jobs(&mut self, n: usize) {
        let queue = format!("jobs{n}");
        let jobs = self.gateway.http_on("bunqueue-http").token("root");
        let vhost = encode(self.vhost);
        let limit = self.rng.random_range(1..50);
        jobs.put(&format!("/queues/{queue}/concurrency?vhost={vhost}"), json!({"limit": limit}));
        for (setting, body) in [
            ("rate-limit", json!({"limit": limit, "duration": 1500})),
            ("stall-config", json!({"config": {"stallInterval": 1000 * limit, "maxStalls": limit}})),
            ("dlq-config", json!({"config": {"autoRetry": true, "maxAge": null, "maxEntries": limit}})),
        ] {
            if self.rng.random() {
                assert_eq!(jobs.put(&format!("/queues/{queue}/{setting}?vhost={vhost}"), body)["ok"], true);
            }
        }
        if n == 0 || self.rng.random() {
            self.send("pauseJobQueue", &[&queue], Value::Null);
        }
        let timing =
            self.one(json!([{"every": 86_400_500}, {"cron": "0 9 29 2 *", "timezone": "Europe/Rome"}]));
        let mut schedule = self.some(timing, json!({"maxRuns": [2], "overlap": [true], "catchUp": [true]}));
        let data = json!({"data": [{"id": 9_007_199_254_740_993_u64}, "é\n", null], "name": ["report"], "priority": [3]});
        schedule["job"] = self.some(json!({}), data);
        schedule["queue"] = queue.as_str().into();
        self.send("setJobSchedule", &[&format!("daily{n}")], schedule);
        let cron =
            json!({"name": format!("cron{n}"), "queue": queue, "data": {"n": n}, "repeatEvery": 86_400_000});
        let options =
            json!({"maxAttempts": 7, "backoff": 250, "timeout": 9000, "delay": 5, "removeOnComplete": true});
        let optional =
            json!({"uniqueKey": ["k"], "skipIfNoWorker": [true], "jobName": ["n"], "jobOptions": [options]});
        assert_eq!(jobs.post(&format!("/crons?vhost={vhost}"), self.some(cron, optional))["ok"], true);
    }

    fn routes(&mut self, n: usize) {
        let peer = self.peer;
        let other = VHOSTS.into_iter().find(|other| *other != self.vhost);
        let (route, optional) = match n {
            0 => (json!({"from": "topic:in.#", "to": "jobs:jobs0"}), json!({"filter": ["type = 'a'"]})),
            1 => (
                json!({"from": "queue:away", "to": "queue:arrived", "to_vhost": other}),
                json!({"prefetch": [5]}),
            ),
            2 => {
                let url = format!("amqp://ann:{SECRET}@{peer}/v?heartbeat=5");
                (
                    json!({"from": "exchange:x1", "from_key": "a.*", "to": "queue:far", "to_url": url}),
                    json!({"to_predeclared": [true]}),
                )
            }
            _ => {
                let url = self.one(json!([
                    format!("mqtt://ann:{SECRET}@{peer}"),
                    format!("mqtt://{peer}?rate_limit=5")
                ]));
                (
                    json!({"from": "topic:up.#", "to": "topic:site.up.#", "to_url": url}),
                    json!({"prefetch": [5]}),
                )
            }
        };
        let route = self.some(route, optional);
        let route = self.some(route, json!({"name": [format!("r{n}")]}));
        self.send("addRoute", &[], route);
    }

    fn webhooks(&mut self, n: usize) {
        let topic = self.one(json!([format!("t{n}"), "hooked.#"]));
        let webhook = json!({"config": {"topic": topic}, "sink": format!("http://{}/", self.peer)});
        let credentials = json!([
            {"credentialtype": "PLAIN", "identifier": "ann", "secret": SECRET},
            {"credentialtype": "ACCESSTOKEN", "accesstoken": SECRET},
        ]);
        let optional = json!({
            "id": [format!("w{n}")], "secret": [format!("whsec_{SECRET}o2LaLaSw")], "sinkcredential": credentials,
            "protocolsettings": [{"headers": {"x-api-key": SECRET}}], "types": [["paid"]], "mode": ["batched"],
            "retry": [{"maxAttempts": 2, "clientErrors": "reject"}], "deadLetterTopic": ["dead"], "attemptTopic": ["log"],
            "filters": [[{"exact": {"type": "paid"}}]], "maxInflight": [3],
        });
        let webhook = self.some(webhook, optional);
        let created = self.send("createSubscription", &[], webhook);
        if n == 0 {
            self.send("pauseSubscription", &[created["id"].as_str().expect("an id")], Value::Null);
        }
    }

    fn access(&mut self, n: usize) {
        let name = format!("u{n}");
        let password = format!("{SECRET}{n}");
        let rights = json!({"vhost": self.one(json!([self.vhost, "*"])), "configure": "", "write": "^a$", "read": ".*"});
        let scopes = json!(["read:topic:a.#", format!("write:queue:q{n}")]);
        let mut user = match n % ROUNDS {
            0 => json!({"scopes": scopes}),
            1 => json!({"topic_rules": self.one(json!([[], ["deny a.b", "readwrite a.{username}.#"]]))}),
            _ => json!({"permissions": [rights]}),
        };
        // A hash of Argon2 is slow.
        if n < ROUNDS {
            user["password"] = password.as_str().into();
            self.logins.push((Some(name.clone()), password));
        }
        let user =
            self.some(user, json!({"tags": [["monitoring"]], "connections_max": [3], "channels_max": [4]}));
        self.send("setUser", &[&name], user);
        if n % ROUNDS == 3 {
            for vhost in VHOSTS {
                let own = std::mem::replace(&mut self.vhost, vhost);
                self.send("setPermissions", &[&name], json!({"configure": "^b$", "write": "", "read": ""}));
                self.vhost = own;
            }
            self.send("setTopicPermissions", &[&name, "amq.topic"], json!({"write": "^c$", "read": ""}));
        }
        let keys = json!([{"vhost": self.vhost, "exchange": "amq.topic", "write": "", "read": "^d$"}]);
        let mut token =
            self.one(json!([{"scopes": scopes}, {"permissions": [rights], "topic_permissions": keys}]));
        token["name"] = format!("token{n}").into();
        let token = self.some(token, json!({"tags": [["management"]], "expires_in_ms": [86_400_000]}));
        let mut created = self.send("createToken", &[], token);
        if n.is_multiple_of(2) {
            created = self.send("rotateToken", &[&format!("token{n}")], Value::Object(Map::new()));
        }
        let scoped = format!("scoped{n}");
        self.send("createToken", &[], json!({"name": scoped}));
        self.send("setTokenScopes", &[&scoped], json!({"scopes": scopes}));
        self.logins.push((None, created["token"].as_str().expect("a secret").to_owned()));
    }
}

pub(super) fn encode(text: &str) -> String {
    text.replace('/', "%2F").replace('#', "%23")
}
