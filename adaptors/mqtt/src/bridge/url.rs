//! Parses `mqtt://` and `mqtts://` URLs.

use framegate_adaptor_api::internal::{BrokerUrl, RemoteServer};

use super::limits::{BRIDGE_CLIENT_ID_BYTES_MAX, BRIDGE_RATE_MAX};
use crate::codec::{Version, is_disallowed};
use crate::hash::stable_hash;
use crate::topic;

pub(super) const SCHEMES: [(&str, u16); 2] = [("mqtt", 1883), ("mqtts", 8883)];
/// Stands for the client id in `state_topic`.
pub(crate) const CLIENT_ID: &str = "{client_id}";
const PARAMETERS: &str =
    "qos, retain, client_id, clean_session, keep_alive, rate_limit, version, try_private, state_topic";
const KEEP_ALIVE_S: u16 = 30;

/// The settings of a connection. It has no `Debug`, because it holds a password.
#[derive(Clone, PartialEq)]
pub(super) struct Remote {
    pub(super) server: RemoteServer,
    pub(super) credentials: Option<(String, String)>,
    pub(super) client_id: String,
    pub(super) is_clean: bool,
    pub(super) keep_alive_s: u16,
    /// The most messages that the connection sends per second.
    pub(super) rate_limit: Option<u32>,
    /// `None` tries 5.0, and then 3.1.1.
    pub(super) version: Option<Version>,
    /// Whether a version before 5.0 first tries to connect as a bridge.
    pub(super) tries_private: bool,
    /// The topic whose retained message tells both brokers whether the bridge is connected.
    pub(super) state_topic: Option<String>,
}

/// The settings in which the routes of one connection may differ.
pub(super) struct Options {
    pub(super) qos: u8,
    pub(super) keeps_retain: bool,
}

/// Parses a URL. The default client id is derived from `site`.
pub(super) fn parse(url: &str, site: &str) -> Result<(Remote, Options), String> {
    let url = BrokerUrl::parse(url, SCHEMES, "expected mqtt://USER:PASSWORD@HOST:PORT, or mqtts://")?;
    if url.server.host.is_empty() {
        return Err("expected a host".to_owned());
    }
    if !url.path.is_empty() {
        return Err("expected no path; the route's source and target name the topics".to_owned());
    }
    let user = url.credentials.as_ref().map_or("", |(user, _)| user);
    // Every broker accepts 23 letters and digits.
    let client_id = format!("framegate{:014x}", stable_hash(&[site.as_bytes(), user.as_bytes()]) >> 8);
    let mut remote = Remote {
        server: url.server,
        credentials: url.credentials,
        client_id,
        is_clean: false,
        keep_alive_s: KEEP_ALIVE_S,
        rate_limit: None,
        version: None,
        tries_private: true,
        state_topic: None,
    };
    let mut options = Options { qos: 1, keeps_retain: true };
    for (name, value) in &url.parameters {
        read_parameter(name, value, &mut remote, &mut options)?;
    }
    if let Some(topic) = &mut remote.state_topic {
        *topic = topic.replace(CLIENT_ID, &remote.client_id);
        let checked = topic::check_name(topic).and_then(|()| topic::to_key(topic));
        checked.map_err(|fault| format!("invalid state_topic: {}", fault.message))?;
    }
    Ok((remote, options))
}

fn read_parameter(name: &str, value: &str, remote: &mut Remote, options: &mut Options) -> Result<(), String> {
    let invalid =
        |expected: &str| format!("invalid {name} {:?}: expected {expected}", format!("{value:.80}"));
    let flag = || value.parse::<bool>().map_err(|_| invalid("true or false"));
    match name {
        "qos" => {
            let qos = value.parse().ok().filter(|qos| *qos <= 1);
            options.qos = qos.ok_or_else(|| invalid("0 or 1, because a bridge delivers at least once"))?;
        }
        "retain" => options.keeps_retain = flag()?,
        "client_id"
            if (1..=BRIDGE_CLIENT_ID_BYTES_MAX).contains(&value.len()) && !value.contains(is_disallowed) =>
        {
            value.clone_into(&mut remote.client_id);
        }
        "client_id" => return Err(invalid(&format!("1 to {BRIDGE_CLIENT_ID_BYTES_MAX} bytes of text"))),
        "clean_session" => remote.is_clean = flag()?,
        "keep_alive" => {
            let seconds = value.parse().ok().filter(|seconds| *seconds > 0);
            remote.keep_alive_s = seconds.ok_or_else(|| invalid("1 to 65535 seconds"))?;
        }
        "rate_limit" => {
            let rate = value.parse().ok().filter(|rate| (1..=BRIDGE_RATE_MAX).contains(rate));
            let rate = rate.ok_or_else(|| invalid(&format!("1 to {BRIDGE_RATE_MAX} messages per second")))?;
            remote.rate_limit = Some(rate);
        }
        "version" => {
            remote.version = Some(match value {
                "5" | "5.0" => Version::V5,
                "3.1.1" => Version::V3_1_1,
                "3.1" => Version::V3_1,
                _ => return Err(invalid("5, 3.1.1 or 3.1")),
            });
        }
        "try_private" => remote.tries_private = flag()?,
        "state_topic" => remote.state_topic = Some(value.to_owned()),
        _ => {
            let others = BrokerUrl::TLS_PARAMETERS;
            return Err(format!("unknown parameter '{name:.40}': expected {PARAMETERS}, {others}"));
        }
    }
    Ok(())
}
