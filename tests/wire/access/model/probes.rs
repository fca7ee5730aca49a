//! Tries actions on new connections, and reports the outcomes. It knows nothing of what is expected.

use harness::peers::mqtt;
use serde_json::{Value, json};

use super::connections::{
    Connection, Lifetime, authorization, connect, connect_mqtt, http_outcome, mqtt_denial,
};
use super::logins::{DEFAULT_VHOST, Login, Protocol, TOPICS};
use super::rules::{Action, Outcome, Session, Target};
use super::server::{SESSIONS_MAX, Server};

/// MQTT's reason code "Quota exceeded".
const QUOTA_EXCEEDED: u8 = 0x97;

/// Returns the topics that a login can ask for over a protocol.
pub(super) fn targets(login: &Login, protocol: Protocol) -> impl Iterator<Item = Target> {
    login.vhosts().iter().flat_map(move |vhost| TOPICS.map(|topic| Target { protocol, vhost, topic }))
}

/// Returns everything that a login can try. The actions of a group differ only in their vhost and topic.
pub(super) fn action_groups(login: &Login) -> Vec<Vec<Action>> {
    let mut groups = Vec::new();
    for protocol in login.protocols() {
        if protocol == Protocol::Http {
            groups.push(vec![Action::WhoAmI]);
            groups.push(vec![Action::CreateToken]);
            groups.push(targets(login, protocol).map(Action::Consume).collect());
        }
        groups.push(targets(login, protocol).map(Action::Publish).collect());
        groups.push(targets(login, protocol).map(Action::Subscribe).collect());
    }
    groups
}

pub(super) fn attempt(server: &Server, login: &Login, action: Action) -> Outcome {
    let credentials = server.credentials(login);
    let request = |route: &str, body: Value| {
        http_outcome(
            server
                .gateway()
                .http()
                .authorization(authorization(&credentials).as_deref().unwrap_or_default())
                .send(route, &body)
                .status,
        )
    };
    match action {
        Action::Publish(Target { protocol, vhost, topic }) => {
            connect(server, &credentials, protocol, vhost)?.publish(topic, "probe", Lifetime::Unlimited)
        }
        Action::Subscribe(target) => subscribe(server, login, target).map(drop),
        Action::Consume(Target { vhost, topic, .. }) => request(
            &format!("GET /v1/topics/{topic}/events?group=g&ack=auto&max=1&vhost={vhost}"),
            Value::Null,
        ),
        Action::WhoAmI => request("GET /admin/v1/whoami", Value::Null),
        Action::CreateToken => {
            request("POST /admin/v1/tokens", json!({"name": "probe", "tags": ["administrator"]}))?;
            server.gateway().admin().token("root").delete("/tokens/probe");
            Ok(())
        }
    }
}

pub(super) fn subscribe(server: &Server, login: &Login, target: Target) -> Outcome<Box<dyn Connection>> {
    let mut connection = connect(server, &server.credentials(login), target.protocol, target.vhost)?;
    connection.subscribe(target.topic)?;
    Ok(connection)
}

/// The error is the reason code of the `CONNACK`.
fn store_session(server: &Server, login: &Login, client_id: &str) -> Result<Session, u8> {
    let client =
        connect_mqtt(server, &server.credentials(login), DEFAULT_VHOST, mqtt::v5(client_id).stored())?;
    let session = if client.connack.session_present { Session::Resumed } else { Session::New };
    client.disconnect();
    Ok(session)
}

pub(super) fn open_session(server: &Server, login: &Login, id: usize) -> Outcome<Session> {
    store_session(server, login, &format!("session-{id}")).map_err(mqtt_denial)
}

/// Returns how many sessions `untrusted` can store, and whether `device` then gets one. Deletes them afterwards.
pub(super) fn fill_sessions(server: &Server, untrusted: &Login, device: &Login) -> (usize, bool) {
    let mut stored = Vec::new();
    let mut store = |login: &Login, client_id: String| match store_session(server, login, &client_id) {
        Ok(_) => {
            stored.push(client_id);
            true
        }
        Err(code) => {
            assert_eq!(code, QUOTA_EXCEEDED);
            false
        }
    };
    let count = (0..SESSIONS_MAX).take_while(|number| store(untrusted, format!("filler-{number}"))).count();
    let has_room = store(device, "device".to_owned());
    for client_id in stored {
        server.gateway().admin().token("root").delete(&format!("/sessions?protocol=mqtt&id={client_id}"));
    }
    (count, has_room)
}
