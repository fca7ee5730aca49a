//! Publishes syslog messages to a topic. They arrive over TCP (RFC 6587), or with `POST /messages`.

use framegate_adaptor_api::axum::body::Body;
use framegate_adaptor_api::axum::extract::State;
use framegate_adaptor_api::axum::http::{HeaderMap, StatusCode};
use framegate_adaptor_api::axum::{Router, routing};
use framegate_adaptor_api::prelude::*;
use framegate_adaptor_api::serde::{Deserialize, Deserializer, de};

register_protocol!(Syslog, name: "syslog", tcp: 5514, http: 5580, routes: routes, settings: Settings);

const BODY_BYTES_MAX: usize = 64 * 1024;
const TEXT: &[(&str, &str)] = &[("datacontenttype", "text/plain")];

/// The section `[protocols.syslog]`.
#[derive(Deserialize)]
#[serde(crate = "framegate_adaptor_api::serde", default, deny_unknown_fields)]
struct Settings {
    #[serde(deserialize_with = "topic_name")]
    topic: String,
}

/// Rejects an invalid topic, such as `logs.*`, at startup.
fn topic_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let topic = String::deserialize(deserializer)?;
    Name::topic(&topic).map(|_| topic).map_err(de::Error::custom)
}

impl Default for Settings {
    fn default() -> Self {
        Self { topic: "syslog".to_owned() }
    }
}

#[derive(Default)]
struct Syslog {
    settings: Settings,
}

impl SimpleProtocol for Syslog {
    type Context = ();

    fn on_open(&mut self, opening: &Opening, _: &mut Commands<'_, ()>) -> Result<(), ParseError> {
        self.settings = opening.settings()?;
        Ok(())
    }

    fn parse(&mut self, input: &mut Input<'_>, commands: &mut Commands<'_, ()>) -> Result<(), ParseError> {
        // A message either follows its length, or is a line that starts with a priority such as `<11>`.
        let body = match input.peek()? {
            b'1'..=b'9' => {
                let len: usize = str::from_utf8(input.until(b' ')?)?.parse()?;
                input.take(len)?
            }
            b'<' => input.until_or_end(b'\n')?,
            _ => return Err("a syslog message starts with its length or with '<'".into()),
        };
        commands.push(Command::publish(&self.settings.topic, body).attributes(TEXT), ());
        Ok(())
    }

    /// Syslog has no replies, so a failed publish closes the connection, and the server logs the reason.
    fn write(&mut self, _: Event<'_, ()>, _: &mut Output<'_>) {}
}

fn routes(context: &HttpContext) -> Router {
    Router::new().route("/messages", routing::post(publish)).with_state(context.clone())
}

async fn publish(
    State(context): State<HttpContext>,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode, HttpError> {
    // Log in first, so that the server buffers no body for an unknown client.
    let client = context.client(&headers, None).await?;
    let body = context.body(&headers, body, BODY_BYTES_MAX).await?;
    let Settings { topic } = context.settings()?;
    if body.is_empty() {
        return Err(context.refuse(&topic, StatusCode::BAD_REQUEST, "has no message"));
    }
    let mut command = Command::publish(&topic, &body).attributes(TEXT);
    if let Some(key) = headers.get("idempotency-key") {
        command = command.once(key.as_bytes());
    }
    context.publish_as(&client, command).await?;
    Ok(StatusCode::ACCEPTED)
}
