//! A server with six users, on which `alice` owns one object of every kind.
//!
//! The names of her objects contain `alice`, and their contents contain `classified`. Only her
//! topics have the text [`EVENT`].

use framegate_adaptor_api::util::now_ms;
use harness::messagex::MessageX;
use harness::peers::mqtt;
use harness::receiver::Receiver;
use harness::sse::Sse;
use harness::{Gateway, Options};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

/// The queues in which version 0.1.0 stored plugin state. They stay reserved, because startup migrates them.
pub(super) const INTERNAL_QUEUES: [&str; 5] = [
    "framegate.a2a",
    "framegate.webhooks",
    "framegate/webhooks/jobs",
    "framegate.eventmesh.hooks",
    "framegate.eventmesh.subscriptions",
];

pub(super) const EVENT: &str = "classified event";
pub(crate) const JWT_SECRET: &str = "a-secret-that-has-at-least-32-bytes";

const CONFIG: &str = r#"
vhosts = ["/", "other"]
[listeners]
messagex-http.addr = "127.0.0.1:0"
eventmesh-ws.addr = "127.0.0.1:0"
eventmesh-admin.addr = "127.0.0.1:0"
eventmesh-a2a.addr = "127.0.0.1:0"
amqp-http.addr = "127.0.0.1:0"
mqtt.addr = "127.0.0.1:0"
stomp.addr = "127.0.0.1:0"
lines.addr = "127.0.0.1:0"
redis.addr = "127.0.0.1:0"
stateful.addr = "127.0.0.1:0"
[protocols.bunqueue]
webhooks.allow_addresses = ["127.0.0.0/8"]
[protocols.eventmesh]
hook_addresses = ["127.0.0.0/8"]
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ["127.0.0.0/8"]
[protocols.a2a]
plain_http = true
allow_addresses = ["127.0.0.0/8"]
"#;

/// Returns a token of the user `jwt:SUBJECT` that is valid for `lifetime_s` seconds.
pub(crate) fn jwt(subject: &str, scope: &str, lifetime_s: f64) -> String {
    let exp = now_ms() as f64 / 1000.0 + lifetime_s;
    let claims = json!({"iss": "test", "aud": "framegate", "sub": subject, "exp": exp, "scope": scope});
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(JWT_SECRET.as_bytes()))
        .expect("a token")
}

/// Returns the scopes for every access to the objects of a kind that match `name`.
pub(crate) fn all_access(kind: &str, name: &str) -> String {
    ["configure", "write", "read"].map(|access| format!("{access}:{kind}:{name} ")).concat()
}

/// Returns the scopes that equal the permissions of alice or bob.
pub(super) fn scopes_of(user: &str) -> String {
    let of_name = |name: &str| ["queue", "topic", "exchange"].map(|kind| all_access(kind, name)).concat();
    [&format!("*{user}*"), "*shared*", "framegate/webhooks/jobs"].map(of_name).concat()
}

pub(crate) struct Fixture {
    pub(crate) gateway: Gateway,
    pub(super) receiver: Receiver,
    /// Generated ids, by their placeholder in the table.
    pub(super) ids: Vec<(&'static str, String)>,
}

impl Fixture {
    /// Starts a server without objects. Each user's name is also the password and the token.
    pub(crate) fn empty() -> Self {
        Self::with(Gateway::start_with(Self::options(None)))
    }

    /// Like `empty`, and JWTs may have RabbitMQ's scopes.
    pub(super) fn with_rabbitmq_scopes() -> Self {
        Self::with(Gateway::start_with(Self::options_with_jwt(None, "rabbitmq_scopes = true")))
    }

    /// Wraps a server that has a configuration of its own.
    pub(crate) fn with(gateway: Gateway) -> Self {
        Self { gateway, receiver: Receiver::start(), ids: Vec::new() }
    }

    /// The server's options, optionally without one of the users.
    pub(crate) fn options(removed_user: Option<&str>) -> Options {
        Self::options_with_jwt(removed_user, "")
    }

    fn options_with_jwt(removed_user: Option<&str>, settings: &str) -> Options {
        let mut options = Options::default().config(CONFIG).config("[cluster]\nnode = 'g0'\n");
        options = options.config(&format!(
            "[auth.jwt]\n{settings}\nissuer = 'test'\naudience = 'framegate'\n\
             keys = [{{ algorithm = 'HS256', secret = '{JWT_SECRET}' }}]\n"
        ));
        for (name, vhost, tags, pattern) in [
            ("alice", "/", "", ".*(alice|shared).*|framegate/webhooks/jobs"),
            ("bob", "/", "", ".*(bob|shared).*|framegate/webhooks/jobs"),
            ("carol", "other", "'administrator'", ".*"),
            ("mona", "*", "'monitoring'", ".*"),
            ("root", "*", "'administrator'", ".*"),
            ("tina", "/", "'administrator'", ".*"),
        ] {
            if removed_user == Some(name) {
                continue;
            }
            let grant = format!(
                "vhost = '{vhost}', configure = '{pattern}', write = '{pattern}', read = '{pattern}'"
            );
            for (table, secret) in [("users", "password"), ("tokens", "token")] {
                options = options.config(&format!("[[auth.{table}]]\nname = '{name}'\n{secret} = '{name}'\ntags = [{tags}]\npermissions = [{{ {grant} }}]\n"));
                if name == "tina" {
                    options = options.config("topic_permissions = [{ write = 'bob.*', read = 'bob.*' }]\n");
                }
            }
        }
        options
    }

    /// Starts a server and creates all of alice's objects.
    pub(super) fn populated() -> Self {
        Self::populated_by("alice")
    }

    /// Like `populated`, with another token as the owner.
    pub(super) fn populated_by(owner: &str) -> Self {
        Self::populated_with(owner, "")
    }

    /// Like `populated_by`, with more settings.
    pub(super) fn populated_with(owner: &str, config: &str) -> Self {
        let fixture = Self::with(Gateway::start_with(Self::options(None).config(config)));
        let mut client = fixture.messagex(owner);
        client.declare("alice.queue");
        for name in ["alice.exchange", "alice.exchange2"] {
            client.ok("EXCHANGE_DECLARE", json!({"name": name, "type": "fanout"}));
        }
        client.ok("QUEUE_BIND", json!({"queueName": "alice.queue", "exchangeName": "alice.exchange"}));
        client.ok(
            "PUBLISH",
            json!({"exchangeName": "alice.exchange", "routingKey": "k", "body": "classified"}),
        );

        let mut device = mqtt::v5("alice.device").stored().with_login("", owner).open(&fixture.gateway);
        device.subscribe("alice/classified", 1);
        device.publish(&mqtt::message("alice/classified", "classified").retained());
        device.disconnect();

        let url = format!("{}?classified", fixture.receiver.url());
        let jobs = |route, body| fixture.gateway.http_on("bunqueue-http").token(owner).ok(route, &body);
        jobs("POST /queues/alice.jobs/jobs", json!({"jobId": "alice.job", "data": "classified"}));
        jobs(
            "POST /crons",
            json!({"name": "alice.cron", "queue": "alice.jobs", "data": "classified", "repeatEvery": 86_400_000}),
        );
        jobs(
            "POST /workers",
            json!({"workerId": "alice.worker", "name": "classified", "queues": ["alice.jobs"]}),
        );
        let webhook =
            jobs("POST /webhooks", json!({"url": url, "events": ["job.failed"], "secret": "classified"}));

        let web = |route, body| fixture.gateway.http().token(owner).ok(route, &body);
        web("POST /v1/topics/alice.topic/events", json!(EVENT));
        fixture.gateway.admin().token("root").post("/topics", json!({"name": "alice.stream"}));
        web("POST /v1/topics/alice.stream/events", json!(EVENT));
        let subscription =
            web("POST /v1/subscriptions", json!({"config": {"topic": "alice.quiet"}, "sink": url}));
        web("PUT /a2a/agents/alice/card?via=queue", json!({"name": "alice", "url": url}));
        web("PUT /a2a/agents/shared/card", json!({"name": "shared"}));
        let task = web(
            "POST /a2a/tasks",
            json!({"targetAgent": "shared", "message": "classified", "contextId": "alice.context"}),
        );

        let mesh = |route, body| fixture.gateway.http_on("eventmesh-http").token(owner).ok(route, &body);
        mesh("POST /agent/register", json!({"agentId": "alice"}));
        mesh("POST /agent/ready", json!({"agentId": "alice"}));
        let session = mesh("POST /session/open", json!({"clientId": "alice"}));
        mesh(
            "POST /eventmesh/subscribe",
            json!({"url": fixture.receiver.url(), "consumerGroup": "g", "topics": ["alice.quiet"]}),
        );
        mesh(
            "POST /events/subscribe",
            json!({"clientId": "client", "topic": "alice.topic", "mode": "BROADCAST"}),
        );
        for _ in 0..2 {
            web("POST /v1/topics/alice.topic/events", json!(EVENT));
        }
        let polled = mesh("GET /events/poll?clientId=client&max=1&timeoutMs=20000", Value::Null);

        let ids = [
            ("$webhook", &webhook["data"]["webhookId"]),
            ("$subscription", &subscription["id"]),
            ("$task", &task["taskId"]),
            ("$session", &session["sessionId"]),
            ("$delivery", &polled[0]["deliveryId"]),
            ("$url", &json!(fixture.receiver.url())),
        ]
        .map(|(name, id)| (name, id.as_str().expect(name).to_owned()));
        Self { ids: ids.into(), ..fixture }
    }

    /// The state of alice's objects, to compare before and after other users' requests.
    pub(super) fn snapshot(&self) -> Vec<Value> {
        [
            ("messagex-http", "GET /api/queues"),
            ("messagex-http", "GET /api/exchanges"),
            ("messagex-http", "GET /api/bindings"),
            ("bunqueue-http", "GET /jobs/alice.job"),
            ("bunqueue-http", "GET /queues/summary"),
            ("bunqueue-http", "GET /crons"),
            ("bunqueue-http", "GET /webhooks"),
            ("http", "GET /v1/subscriptions"),
            ("http", "GET /v1/topics/alice.topic/history"),
            ("http", "GET /a2a/agents/alice/card"),
            ("http", "GET /a2a/tasks"),
        ]
        .map(|(listener, route)| self.gateway.http_on(listener).token("alice").ok(route, &Value::Null))
        .into_iter()
        .chain([self.gateway.http_on("eventmesh-admin").token("root").get("/admin/subscriptions")])
        .collect()
    }

    pub(crate) fn messagex(&self, user: &str) -> MessageX {
        let mut client = MessageX::connect(&self.gateway.address("messagex"));
        client.ok("AUTH", json!({"token": user}));
        client
    }

    pub(super) fn dashboard_events(&self, user: &str) -> Sse {
        Sse::of(self.gateway.http_on("bunqueue-http").token(user).open("GET /events", &Value::Null))
    }
}
