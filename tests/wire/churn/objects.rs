//! Objects with new names are created, used, and then deleted or left to expire.

use framegate_adaptor_api::util::now_ms;
use harness::bunqueue::Bunqueue;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{message, v5};
use harness::pusher::{self, Pusher};
use harness::receiver::Receiver;
use harness::sse::Sse;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::rounds::{ROUNDS, Rounds, expire_topics, fill_charts, names, start};
use super::{options, token};
use crate::webhooks::subscriptions as webhooks;

/// Calls `request` with a browser's token that expires within 3 s, and again with a new one if it came too late.
fn with_short_token<T>(user: &str, request: impl Fn(&str) -> (u16, T)) -> T {
    wait_until("a token to be accepted", || {
        let scope = format!("subscribe:topic:rooms.* publish:topic:rooms.{user} publish:topic:rooms.lobby");
        let claims = json!({"exp": now_ms() / 1000 + 3, "scope": scope, "name": user, "info": {"id": user}});
        let (status, result) = request(&token(user, claims));
        assert!(status < 300 || status == 401, "status {status}");
        (status < 300).then_some(result)
    })
}

fn open_stream(gateway: &Gateway, user: &str, query: &str) -> Sse {
    with_short_token(user, |token| {
        let stream =
            Sse::open(&gateway.address("http"), query, &[("Authorization", &format!("Bearer {token}"))]);
        (stream.status, stream)
    })
}

#[test]
fn expired_topics_leave_nothing_behind() {
    let gateway = start(options());
    fill_charts(&gateway);
    // The table of deleted topics drops 2,048 names whenever it exceeds 4,096. Once that has happened, it has the
    // same size after each round.
    expire_topics(&gateway, names(10_000..12_100));
    let rounds = Rounds { items: 2048, ..ROUNDS };
    rounds.assert_no_growth(&gateway, &mut |names| {
        for name in names {
            gateway.http().publish_json(name, &json!(1)).expect_success();
        }
    });
}

#[test]
fn expired_jwts_leave_nothing_behind() {
    let gateway = start(options());
    ROUNDS.assert_no_growth(&gateway, &mut |names| {
        for name in names {
            with_short_token(name, |token| {
                (gateway.http().token(token).send("POST /v1/topics/rooms.lobby/events", &json!(1)).status, ())
            });
        }
    });
}

#[test]
fn expired_revocations_leave_nothing_behind() {
    let gateway = start(options());
    let revoke = |name: &String| {
        let mut stream = open_stream(&gateway, name, "topic=rooms.*");
        gateway.http().post(&format!("/v1/users/jwt:{name}/revoke?ttl=1"), Value::Null);
        while stream.try_next().is_ok_and(|event| event.is_some()) {}
    };
    ROUNDS.assert_no_growth(&gateway, &mut |names| {
        // Each call waits for the next full second.
        std::thread::scope(|scope| {
            for names in names.chunks(10) {
                scope.spawn(|| names.iter().for_each(revoke));
            }
        });
    });
}

#[test]
fn users_who_have_left_leave_no_presence_behind() {
    let gateway = start(options());
    expire_topics(&gateway, ROUNDS.names().map(|name| format!("rooms.{name}")));
    let mut observer = Sse::open(&gateway.address("http"), "topic=$presence.rooms.*", &[]);
    let mut expect = |change: &str, topic: &str| {
        let kind = format!("framegate.presence.{change}");
        let mut events = std::iter::repeat_with(|| observer.next_event().json());
        events.find(|event| event["type"] == kind && event["subject"] == topic);
    };
    ROUNDS.assert_no_growth(&gateway, &mut |names| {
        for name in names {
            let room = format!("rooms.{name}");
            let stream = open_stream(&gateway, name, &format!("topic={room}&presence=true"));
            expect("join", &room);
            drop(stream);
            expect("leave", &room);
        }
    });
}

#[test]
fn deleted_webhooks_leave_nothing_behind() {
    let gateway = start(options().config(&webhooks::ALLOW_LOOPBACK.replace("timeout_ms = 1000", "")));
    let receiver = Receiver::start();
    fill_charts(&gateway);
    expire_topics(&gateway, ROUNDS.names());
    ROUNDS.assert_no_growth(&gateway, &mut |names| {
        for name in names {
            let sink = format!("http://{}/{name}", receiver.address());
            let subscription = webhooks::subscribe(&gateway, &receiver, name, &json!({"sink": sink}));
            gateway.http().publish_json(name, &json!(1)).expect_success();
            while !receiver.post().path.ends_with(name) {}
            let path = webhooks::subscription_path(&subscription);
            gateway.http().delete(&format!("/v1/subscriptions{path}"));
            gateway.admin().delete(&format!("/topics/{name}"));
        }
    });
}

/// Pushes a job whose queue and id are `name`, takes it, and settles it with the command `outcome`.
fn run_job(client: &mut Bunqueue, name: &str, outcome: &str) {
    let id = || ("id", name.into());
    client.ok(
        "PUSH",
        [
            ("queue", name.into()),
            ("jobId", name.into()),
            ("uniqueKey", name.into()),
            ("maxAttempts", 1.into()),
        ],
    );
    // A lock's timer stays until it is due. With the default of 30 s, a fast machine keeps those of both rounds.
    let reply = client.ok("PULL", [("queue", name.into()), ("owner", name.into()), ("lockTtl", 5000.into())]);
    client.ok("AddLog", [id(), ("message", name.into())]);
    client.ok(outcome, [id(), ("token", reply.get("token").clone()), ("result", name.into())]);
}

#[test]
fn deleted_job_queues_leave_nothing_behind() {
    let gateway = start(options());
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let rounds = Rounds { warm_up_items: 1250, ..ROUNDS };
    rounds.assert_no_growth(&gateway, &mut |names| {
        for (index, name) in names.iter().enumerate() {
            let outcome = if index % 10 == 9 { "FAIL" } else { "ACK" };
            run_job(&mut client, name, outcome);
            gateway.admin().delete(&format!("/queues/{name}"));
        }
    });
}

#[test]
fn vacated_pusher_channels_leave_nothing_behind() {
    let receiver = Receiver::start();
    let app = pusher::options(&format!(
        "webhooks = [{{ url = '{}', events = ['channel_vacated'] }}]\n",
        receiver.url()
    ));
    let gateway = start(options().config(&app.config));
    fill_charts(&gateway);
    expire_topics(&gateway, ROUNDS.names().map(|name| format!("pusher.1.presence-{name}")));
    ROUNDS.assert_no_growth(&gateway, &mut |names| {
        // All channels are occupied at once, so that both rounds have the same peak.
        let mut clients = Vec::new();
        for names in names.chunks(50) {
            let mut client = Pusher::connect(&gateway);
            for name in names {
                let channel = format!("presence-{name}");
                client.join(&channel, &names[0]);
                pusher::trigger(&gateway, &channel, "greeting", name);
                client.expect("greeting");
            }
            clients.push(client);
        }
        for (client, names) in clients.into_iter().zip(names.chunks(50)) {
            drop(client);
            assert!(pusher::webhook_events(&receiver, names.len()).len() >= names.len());
        }
    });
}

#[test]
fn expired_mqtt_sessions_leave_nothing_behind() {
    let gateway = start(with_optional_listeners(options()));
    let mut backend = v5("backend").open(&gateway);
    let rounds = Rounds { warm_up_items: 1100, ..ROUNDS };
    rounds.assert_no_growth(&gateway, &mut |names| {
        for name in names {
            let mut device =
                v5(name).stored().with_will(message(&format!("wills/{name}"), name)).open(&gateway);
            device.subscribe(&format!("devices/{name}/+"), 1);
            device.disconnect();
            backend.publish(&message(&format!("devices/{name}/state"), name).with_qos(1));
        }
        // No session expires before all exist, so that both rounds have the same peak.
        for name in names {
            let mut device = v5(name).expiring(1).resume(&gateway);
            assert_eq!(device.take().body(), *name);
        }
    });
}
