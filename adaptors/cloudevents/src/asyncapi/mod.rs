//! The AsyncAPI 3 document: the listeners, and the topics and schemas that the caller may use.

mod addressing;
mod channels;
mod embed;

use axum::body::Body;
use axum::http::Response;
use framegate_adaptor_api::http::{Client, HttpContext, host_name};
use framegate_adaptor_api::internal::{Endpoint, Endpoints};
use framegate_broker::{Kind, Name};
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;

use self::addressing::Addressing;
use self::channels::{Channels, ServerGroups, permitted_actions};
use crate::http::problem::Problem;
use crate::http::response::charged_json;
use crate::limits::ASYNCAPI_TOPICS_MAX;

const DESCRIPTION: &str = "The operations are those of a client: `send` publishes, and `receive` subscribes.";

/// Lets a shard build one document at a time, because any client may ask for one.
#[derive(Default)]
struct BuildLock(Mutex<()>);

/// Returns the document for a client that reached the server at `url`.
pub(crate) async fn describe(
    http: &HttpContext,
    client: &Client,
    url: &str,
) -> Result<Response<Body>, Problem> {
    let lock = http.state().get::<BuildLock>();
    let _building = lock.0.lock().await;
    // The other half is left for publishers.
    if http.budget.used() > http.budget.max() / 2 {
        return Err(Problem::new(503, "overloaded", "too little memory is free to build the document"));
    }
    let is_usable = |topic: &str| {
        Name::new(topic).is_ok_and(|topic| !permitted_actions(client, Kind::Topic, &topic).is_empty())
    };
    let topics = client
        .broker
        .admin()
        .find_topics(&client.principal, &client.vhost, &is_usable, ASYNCAPI_TOPICS_MAX + 1)
        .await?;
    let endpoints = http.state().get::<Endpoints>();
    let servers = servers(&endpoints.0, &client.vhost, url);
    let groups = [Kind::Topic, Kind::Queue].map(|kind| group_by_addressing(&endpoints.0, &servers, kind));
    let mut document = json!({
        "asyncapi": "3.0.0",
        "info": {"title": "framegate", "version": env!("CARGO_PKG_VERSION"), "description": DESCRIPTION},
        "servers": servers,
    });
    Channels::collect(client, &client.broker.admin().schemas(&client.vhost).list(), &topics, &groups)
        .write(&mut document);
    Ok(charged_json(http, document.to_string().into_bytes()))
}

/// Describes the listeners, except those that are dedicated to another vhost.
fn servers(endpoints: &[Endpoint], vhost: &str, url: &str) -> Map<String, Value> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let name = host_name(authority).unwrap_or(authority);
    let name = if name.contains(':') { format!("[{name}]") } else { name.to_owned() };
    let mut servers = Map::new();
    for endpoint in endpoints.iter().filter(|endpoint| [vhost, "/"].contains(&endpoint.vhost.as_str())) {
        let addr = endpoint.addr;
        let host = if addr.ip().is_loopback() { addr.to_string() } else { format!("{name}:{}", addr.port()) };
        let mut server = json!({"host": host, "protocol": endpoint.scheme});
        match (endpoint.scheme.as_str(), endpoint.protocol) {
            ("ws" | "wss", "mqtt") => server["pathname"] = "/mqtt".into(),
            ("ws" | "wss", "stomp") => server["pathname"] = "/ws".into(),
            _ => {}
        }
        servers.insert(key(endpoint.name), server);
    }
    // The request's own address is also right behind a proxy.
    let own = json!({"host": authority, "protocol": scheme, "pathname": format!("{prefix}/v1")});
    servers.insert("http".to_owned(), own);
    servers
}

/// Groups the servers that can use a topic or queue by their form of address.
fn group_by_addressing(endpoints: &[Endpoint], servers: &Map<String, Value>, kind: Kind) -> ServerGroups {
    let mut groups = ServerGroups::new();
    for id in servers.keys() {
        let addressing = if id == "http" {
            Some(Addressing::Http)
        } else {
            let endpoint = endpoints.iter().find(|endpoint| key(endpoint.name) == *id);
            endpoint.and_then(|endpoint| Addressing::of(endpoint.protocol, kind))
        };
        if let Some(addressing) = addressing {
            groups.entry(addressing).or_default().push(json!({"$ref": format!("#/servers/{id}")}));
        }
    }
    groups
}

/// Converts a name to a unique key with only the characters that AsyncAPI allows. `_` starts an escape.
fn key(name: &str) -> String {
    let mut key = String::new();
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'-' => key.push(char::from(byte)),
            b'_' => key.push_str("__"),
            _ => key.push_str(&format!("_{byte:02X}")),
        }
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_have_the_host_that_the_client_used_and_omit_other_vhosts() {
        let endpoints = [("shop", "shop"), ("other", "bank")].map(|(name, vhost)| Endpoint {
            name,
            protocol: "mqtt",
            scheme: "mqtts".to_owned(),
            addr: "0.0.0.0:8883".parse().unwrap(),
            vhost: Name::from_static(vhost),
        });
        let expected = json!({
            "shop": {"host": "example.com:8883", "protocol": "mqtts"},
            "http": {"host": "example.com:444", "protocol": "https", "pathname": "/bus/v1"},
        });
        assert_eq!(Value::from(servers(&endpoints, "shop", "https://example.com:444/bus")), expected);
    }
}
