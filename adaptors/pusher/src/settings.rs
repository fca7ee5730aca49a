//! Reads and validates the section `protocols.pusher`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::http::cors::check_origin;
use framegate_adaptor_api::internal::read_text;
use framegate_adaptor_api::simple::read_settings;
use framegate_adaptor_api::webhook::Sink;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::WEBSOCKET_PREFIX;
use crate::channel::is_name_byte;
use crate::limits::{APP_ID_BYTES_MAX, APP_KEY_BYTES_MAX, DATA_BYTES_MAX, PREFIX_BYTES_MAX, SIGNIN_TIMEOUT};
use crate::webhook::EventKind;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    apps: Vec<AppSettings>,
    cors_origins: Vec<String>,
}

#[derive(PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AppSettings {
    pub(crate) id: String,
    pub(crate) key: String,
    /// [`read`] fills this in from `secret_file`.
    #[serde(default)]
    pub(crate) secret: String,
    secret_file: Option<PathBuf>,
    pub(crate) vhost: Option<String>,
    pub(crate) user: Option<String>,
    topic_prefix: Option<String>,
    #[serde(default)]
    pub(crate) client_events: bool,
    client_events_per_second: Option<NonZeroU32>,
    data_bytes_max: Option<usize>,
    #[serde(default)]
    require_signin: bool,
    signin_timeout_ms: Option<u64>,
    #[serde(default)]
    pub(crate) webhooks: Vec<WebhookSettings>,
    /// Whether one webhook request may have several events.
    #[serde(default)]
    pub(crate) batch_webhooks: bool,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WebhookSettings {
    #[serde(deserialize_with = "read_url")]
    pub(crate) url: Sink,
    /// `None` selects all events.
    pub(crate) events: Option<Vec<EventKind>>,
}

fn read_url<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Sink, D::Error> {
    Sink::parse(&String::deserialize(deserializer)?, true).map_err(serde::de::Error::custom)
}

/// Returns the apps of the section, with their secrets.
pub(crate) fn read(section: &Value) -> Result<Vec<AppSettings>, String> {
    let section: Section = read_settings(section)?;
    section.cors_origins.iter().try_for_each(|origin| check_origin(origin))?;
    let mut apps: Vec<AppSettings> = Vec::new();
    for (index, mut app) in section.apps.into_iter().enumerate() {
        let with_path = |error: String| format!("apps[{index}].{error}");
        app.read_secret().map_err(with_path)?;
        app.validate().map_err(with_path)?;
        apps.iter().try_for_each(|earlier| app.check_conflict(earlier)).map_err(with_path)?;
        apps.push(app);
    }
    Ok(apps)
}

/// Returns the configured vhost of the app that a request's path names.
pub(crate) fn vhost_of_path<'a>(section: &'a Value, path: &str) -> Option<&'a str> {
    let (field, value) = match path.strip_prefix(WEBSOCKET_PREFIX) {
        Some(key) => ("key", key),
        None => ("id", path.strip_prefix("/apps/")?.split('/').next()?),
    };
    section["apps"].as_array()?.iter().find(|app| app[field] == value)?["vhost"].as_str()
}

impl AppSettings {
    pub(crate) fn topic_prefix(&self) -> String {
        self.topic_prefix.clone().unwrap_or_else(|| format!("pusher.{}.", self.id))
    }

    pub(crate) fn client_events_per_second(&self) -> u32 {
        self.client_events_per_second.map_or(100, NonZeroU32::get)
    }

    pub(crate) fn data_bytes_max(&self) -> usize {
        self.data_bytes_max.unwrap_or(100 * 1024)
    }

    /// Returns how long a connection may stay open without signing in, if that is limited.
    pub(crate) fn signin_timeout(&self) -> Option<Duration> {
        self.require_signin.then(|| self.signin_timeout_ms.map_or(SIGNIN_TIMEOUT, Duration::from_millis))
    }

    fn read_secret(&mut self) -> Result<(), String> {
        if self.secret.is_empty() == self.secret_file.is_none() {
            return Err("secret: set either secret or secret_file".to_owned());
        }
        if let Some(path) = &self.secret_file {
            let text = read_text(path)
                .map_err(|error| format!("secret_file = {path:?}: cannot be read: {error}"))?;
            let line = text.lines().next().filter(|line| !line.is_empty());
            self.secret =
                line.ok_or_else(|| format!("secret_file = {path:?}: has an empty first line"))?.into();
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), String> {
        for (field, value, max) in [("id", &self.id, APP_ID_BYTES_MAX), ("key", &self.key, APP_KEY_BYTES_MAX)]
        {
            if !(1..=max).contains(&value.len()) || !value.bytes().all(is_name_byte) {
                return Err(format!("{field} = {value:?}: must be 1 to {max} letters, digits or _-=@,.;"));
            }
        }
        let prefix = self.topic_prefix();
        if prefix.len() > PREFIX_BYTES_MAX || !prefix.bytes().all(is_name_byte) {
            return Err(format!(
                "topic_prefix = {prefix:?}: must be at most {PREFIX_BYTES_MAX} letters, digits or _-=@,.;"
            ));
        }
        for (field, value) in [("vhost", &self.vhost), ("user", &self.user)] {
            value.as_deref().map(Name::declared).transpose().map_err(|error| format!("{field}: {error}"))?;
        }
        if let Some(timeout_ms) = self.signin_timeout_ms.filter(|ms| *ms == 0 || !self.require_signin) {
            return Err(format!(
                "signin_timeout_ms = {timeout_ms}: must be above 0, and needs require_signin = true"
            ));
        }
        if !(1..=DATA_BYTES_MAX).contains(&self.data_bytes_max()) {
            return Err(format!("data_bytes_max = {}: must be 1 to {DATA_BYTES_MAX}", self.data_bytes_max()));
        }
        Ok(())
    }

    fn check_conflict(&self, other: &Self) -> Result<(), String> {
        for (field, ours, theirs) in [("id", &self.id, &other.id), ("key", &self.key, &other.key)] {
            if ours == theirs {
                return Err(format!("{field} = {ours:?}: another app has the same {field}"));
            }
        }
        // With overlapping prefixes, a public channel of one app would be a private channel of the other.
        let may_share_vhost = self.vhost.is_none() || other.vhost.is_none() || self.vhost == other.vhost;
        let ours = self.topic_prefix();
        let theirs = other.topic_prefix();
        if may_share_vhost && (ours.starts_with(&theirs) || theirs.starts_with(&ours)) {
            return Err(format!(
                "topic_prefix = {ours:?}: overlaps {theirs:?} of the app {:?}; change it, or give each app its own vhost",
                other.id
            ));
        }
        Ok(())
    }
}
