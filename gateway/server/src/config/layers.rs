//! Merges the defaults file, the configuration file, the environment and the flags, and tracks where each
//! value came from.
//!
//! An environment variable is `FRAMEGATE_` followed by the key's path in capitals, with two underscores
//! between sections: `FRAMEGATE_STORAGE__SYNC`, `FRAMEGATE_LISTENERS__AMQP_HTTP__ADDR`. In listener and
//! protocol names, an underscore replaces a hyphen. The value is parsed as TOML, falling back to a string.
//! In an engine's client options, two underscores replace a dot.

use std::path::{Path, PathBuf};

use framegate_adaptor_api::internal::read_text;
use toml::{Table, Value};

use super::backend::Backend;
use super::deserialize::deserialize;
use super::error::{ConfigError, Origin};
use super::plugin_variables::PluginVariables;
use super::sections::Config;
use super::{client_options, engines, memory, mistakes, secrets, validate, variables, warnings};

pub(super) const ENV_PREFIX: &str = "FRAMEGATE_";
/// Names a file whose settings apply unless another layer sets them. A container image uses it.
const DEFAULTS_VARIABLE: &str = "FRAMEGATE_DEFAULTS";
/// The keys that a variable without a section can set.
const TOP_LEVEL_KEYS: &[&str] = &["data_dir", "shards", "vhosts", "placement", "routes", "engines"];
/// The default `snapshot_log_bytes` on JetStream. It is lower than for the journal, to speed up failover.
const JETSTREAM_SNAPSHOT_LOG_BYTES: u64 = 64 * 1024 * 1024;

/// Configuration set on the command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    /// `--data-dir`
    pub(crate) data_dir: Option<PathBuf>,
    /// `--definitions`
    pub(crate) definitions: Option<PathBuf>,
    /// `--listen NAME=ADDR`
    pub(crate) listen: Vec<(String, String)>,
    /// `--listen-only NAME=ADDR`
    pub(crate) listen_only: Vec<(String, String)>,
    /// `--allow-anonymous`
    pub(crate) allow_anonymous: bool,
    /// `--log`
    pub(crate) log: Option<String>,
}

/// Where each value came from.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origins {
    file: Option<PathBuf>,
    /// The keys that a variable or flag has overridden.
    paths: Vec<(String, Origin)>,
    /// The keys that only the defaults file sets.
    defaults: Vec<(String, Origin)>,
    /// The warnings about OpenTelemetry's variables, which its specification says to ignore if they are invalid.
    tracing_warnings: Vec<String>,
}

impl Origins {
    /// Describes the settings that are accepted but are probably mistaken.
    pub(crate) fn warnings(&self, config: &Config) -> Vec<String> {
        let mut all = self.tracing_warnings.clone();
        all.extend(engines::unused_groups(config));
        all.extend(warnings::misleading_patterns(config));
        all
    }

    /// Returns the origin of a key. The most specific override wins.
    pub(crate) fn of(&self, key: &str) -> Origin {
        let covers = |path: &str| {
            key.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let set = self.paths.iter().filter(|(path, _)| covers(path)).max_by_key(|(path, _)| path.len());
        match (set.or_else(|| self.defaults.iter().find(|(path, _)| covers(path))), &self.file) {
            (Some((_, origin)), _) => origin.clone(),
            (None, Some(file)) => Origin::File(file.clone()),
            (None, None) => Origin::Default,
        }
    }

    /// Builds an error for `key` that names its origin.
    pub(crate) fn error(
        &self,
        key: &str,
        value: impl std::fmt::Display,
        detail: impl Into<String>,
    ) -> ConfigError {
        ConfigError::Value {
            origin: self.of(key),
            key: key.to_owned(),
            value: value.to_string(),
            detail: detail.into(),
        }
    }

    /// Builds an error for a section that a plugin has checked. A plugin's message starts with the invalid key, which
    /// may have another origin than the rest of the section.
    pub(crate) fn section_error(
        &self,
        section: &str,
        value: impl std::fmt::Display,
        detail: String,
    ) -> ConfigError {
        let invalid_key = detail.split([' ', ':']).next().unwrap_or_default();
        let origin = self.of(&format!("{section}.{invalid_key}"));
        ConfigError::Value { origin, key: section.to_owned(), value: value.to_string(), detail }
    }
}

/// Loads and validates the configuration. `env` is the process environment.
pub(crate) fn load(
    file: Option<&Path>,
    env: impl IntoIterator<Item = (String, String)>,
    flags: &Flags,
) -> Result<(Config, Origins), ConfigError> {
    merge(file, file.map_or_else(|| Ok(Table::new()), read_layer)?, env, flags)
}

/// Like [`load`], for TOML that a program supplies. The environment is not used.
pub(crate) fn load_text(text: &str, flags: &Flags) -> Result<(Config, Origins), ConfigError> {
    let name = Path::new("configuration");
    merge(Some(name), check_layer(name, parse(name, text)?)?, [], flags)
}

/// Applies the other layers to the contents of `file`, and validates the result.
fn merge(
    file: Option<&Path>,
    mut table: Table,
    env: impl IntoIterator<Item = (String, String)>,
    flags: &Flags,
) -> Result<(Config, Origins), ConfigError> {
    let mut origins = Origins { file: file.map(Path::to_owned), ..Origins::default() };
    let (mut variables, other_variables): (Vec<_>, Vec<_>) =
        env.into_iter().partition(|(name, _)| name.starts_with(ENV_PREFIX));
    variables.sort();
    if let Some((_, path)) =
        variables.iter().find(|(name, path)| name == DEFAULTS_VARIABLE && !path.is_empty())
    {
        let added = add_missing(&mut table, read_layer(Path::new(path))?);
        origins.defaults = added.into_iter().map(|key| (key, Origin::File(path.into()))).collect();
    }
    variables.retain(|(name, _)| !variables::is_service_link(name));
    let mut unused_variables = Vec::new();
    let mut plugin_variables = PluginVariables::default();
    for (name, text) in variables {
        let Some(path) = env_path(&name, &table) else {
            unused_variables.push(name);
            continue;
        };
        set_env(&mut table, &mut origins, &name, &path, &text)?;
        client_options::flatten(&mut table, &origins)?;
        plugin_variables.add(&table, path, text);
    }
    plugin_variables.resolve(&mut table, &origins);
    apply_flags(&mut table, &mut origins, flags);
    let mut config = deserialize(&table, &origins)?;
    config.omits_default_listeners = !flags.listen_only.is_empty();
    variables::check_unused(&unused_variables, &config)?;
    mistakes::check_texts(&table, &origins)?;
    let has_limit = |key: &str| table.get("limits").is_some_and(|limits| limits.get(key).is_some());
    if config.storage.backend == Backend::JetStream && !has_limit("snapshot_log_bytes") {
        config.limits.snapshot_log_bytes = JETSTREAM_SNAPSHOT_LOG_BYTES;
    }
    memory::fit_budgets(&mut config, has_limit);
    // A configuration may raise only `head_timeout_ms` to keep idle connections open.
    if table.get("http").and_then(|http| http.get("idle_timeout_ms")).is_none() {
        config.http.idle_timeout_ms = config.http.idle_timeout_ms.max(config.http.head_timeout_ms);
    }
    validate::validate(&config, &origins)?;
    mistakes::check(&config, &origins)?;
    origins.tracing_warnings.extend(config.tracing.apply_variables(&other_variables));
    Ok((config, origins))
}

fn read_layer(path: &Path) -> Result<Table, ConfigError> {
    check_layer(path, read_file(path)?)
}

/// Checks the keys and types of one file, so that an error names the right file.
fn check_layer(path: &Path, mut table: Table) -> Result<Table, ConfigError> {
    let origins = Origins { file: Some(path.to_owned()), ..Origins::default() };
    deserialize(&table, &origins)?;
    client_options::flatten(&mut table, &origins)?;
    Ok(table)
}

/// Copies the keys of `defaults` that `table` lacks, and returns their paths.
fn add_missing(table: &mut Table, defaults: Table) -> Vec<String> {
    let mut added = Vec::new();
    for (key, default) in defaults {
        match (table.get_mut(&key), default) {
            (Some(Value::Table(section)), Value::Table(defaults)) => {
                added.extend(add_missing(section, defaults).iter().map(|path| format!("{key}.{path}")));
            }
            (Some(_), _) => {}
            (None, default) => {
                table.insert(key.clone(), default);
                added.push(key);
            }
        }
    }
    added
}

fn read_file(path: &Path) -> Result<Table, ConfigError> {
    let text = read_text(path)
        .map_err(|e| ConfigError::Unreadable { path: path.to_owned(), detail: e.to_string() })?;
    parse(path, &text)
}

fn parse(path: &Path, text: &str) -> Result<Table, ConfigError> {
    text.parse::<Table>().map_err(|e| {
        let before = &text[..e.span().map_or(0, |s| s.start).min(text.len())];
        let line_index = before.matches('\n').count();
        let hint = syntax_hint(text.lines().nth(line_index).unwrap_or_default(), e.message());
        ConfigError::Syntax {
            path: path.to_owned(),
            line: line_index + 1,
            column: before.chars().rev().take_while(|c| *c != '\n').count() + 1,
            detail: secrets::without_value(&one_line(e.message())) + hint,
        }
    })
}

/// Names the likely cause of a syntax error. It does not quote the line, which may hold a secret.
fn syntax_hint(line: &str, message: &str) -> &'static str {
    if line.contains(['“', '”', '\u{a0}']) {
        "; the line has a typographic quote or a non-breaking space"
    } else if message.starts_with("invalid float") {
        "; an address or other text needs double quotes"
    } else {
        ""
    }
}

pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the path of the key that a variable sets, or `None` if its name is not that of a key.
fn env_path(name: &str, table: &Table) -> Option<Vec<String>> {
    let key = name.strip_prefix(ENV_PREFIX)?;
    let mut path: Vec<String> = key.split("__").map(str::to_ascii_lowercase).collect();
    let known = matches!(path.as_slice(), [top] if TOP_LEVEL_KEYS.contains(&top.as_str()));
    if !known && path.len() < 2 {
        return None;
    }
    if path[0] == "listeners" || path[0] == "protocols" {
        path[1] = path[1].replace('_', "-");
    }
    // A variable cannot spell the capitals and hyphens of a name in the file.
    let in_file = |section: &str, word: &str| {
        let mut names = table.get(section).and_then(Value::as_table).into_iter().flat_map(Table::keys);
        names.find(|name| name.to_ascii_lowercase().replace('-', "_") == word).cloned()
    };
    match path.as_mut_slice() {
        [section, name, ..] if section == "engines" => {
            *name = in_file("engines", name).unwrap_or_else(|| name.clone());
        }
        [section, protocol, name, _, ..] if section == "protocols" && has_listener_settings(protocol) => {
            *name = in_file("listeners", name).unwrap_or_else(|| name.replace('_', "-"));
        }
        _ => {}
    }
    if is_client_option(&path) {
        let option = path.split_off(3).join(".");
        path.push(option);
    }
    Some(path)
}

fn has_listener_settings(protocol: &str) -> bool {
    framegate_adaptor_api::Protocol::find(protocol).is_some_and(|plugin| plugin.listener_check().is_some())
}

fn is_client_option(path: &[String]) -> bool {
    matches!(path, [engines, _, client, _, ..] if engines == "engines" && client == "client")
}

/// Sets `path` from the variable `name`. Tries `text` as a TOML value and then as a string, and keeps the
/// first that gives a valid configuration.
fn set_env(
    table: &mut Table,
    origins: &mut Origins,
    name: &str,
    path: &[String],
    text: &str,
) -> Result<(), ConfigError> {
    let key = path.join(".");
    let parsed = format!("v = {text}").parse::<Table>().ok().and_then(|mut t| t.remove("v"));
    // Parsing would change a password such as `0x10`.
    let parsed = parsed.filter(|value| value.is_str() || !is_client_option(path));
    let plain = Value::String(text.to_owned());
    origins.paths.push((key, Origin::Env(name.to_owned())));
    let mut failure = None;
    for value in parsed.into_iter().chain([plain]) {
        let mut candidate = table.clone();
        set(&mut candidate, path, value);
        match deserialize(&candidate, origins) {
            Ok(_) => {
                *table = candidate;
                return Ok(());
            }
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(()), Err)
}

fn apply_flags(table: &mut Table, origins: &mut Origins, flags: &Flags) {
    let configured =
        table.get("listeners").and_then(Value::as_table).filter(|_| !flags.listen_only.is_empty());
    let is_named =
        |name: &String| flags.listen.iter().chain(&flags.listen_only).any(|(named, _)| named == name);
    let others = configured.into_iter().flat_map(Table::keys).filter(|name| !is_named(name));
    let turned_off: Vec<_> = others.map(|name| (name.clone(), "off".to_owned())).collect();
    let mut flag = |path: &[&str], value: Value, name: &'static str| {
        let path: Vec<String> = path.iter().map(|s| (*s).to_owned()).collect();
        origins.paths.push((path.join("."), Origin::Flag(name)));
        set(table, &path, value);
    };
    if let Some(dir) = &flags.data_dir {
        flag(&["data_dir"], Value::String(dir.display().to_string()), "--data-dir");
    }
    if let Some(path) = &flags.definitions {
        flag(&["definitions", "path"], Value::String(path.display().to_string()), "--definitions");
    }
    for (name, addr) in &flags.listen {
        flag(&["listeners", name, "addr"], Value::String(addr.clone()), "--listen");
    }
    for (name, addr) in turned_off.iter().chain(&flags.listen_only) {
        flag(&["listeners", name, "addr"], Value::String(addr.clone()), "--listen-only");
    }
    if flags.allow_anonymous {
        flag(&["auth", "allow_anonymous"], Value::Boolean(true), "--allow-anonymous");
    }
    if let Some(level) = &flags.log {
        flag(&["log", "level"], Value::String(level.clone()), "--log");
    }
}

/// Sets the value at `path`, replacing any parent that is not a table.
pub(super) fn set(table: &mut Table, path: &[String], value: Value) {
    let Some((first, rest)) = path.split_first() else { return };
    if rest.is_empty() {
        table.insert(first.clone(), value);
        return;
    }
    let slot = table.entry(first.clone()).or_insert_with(|| Value::Table(Table::new()));
    if !slot.is_table() {
        *slot = Value::Table(Table::new());
    }
    if let Value::Table(inner) = slot {
        set(inner, rest, value);
    }
}

#[cfg(test)]
mod tests {
    use super::super::sections::SyncMode;
    use super::*;

    fn from_text(text: &str, env: &[(&str, &str)], flags: &Flags) -> Result<(Config, Origins), String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("framegate.toml");
        std::fs::write(&path, text).expect("write");
        let env = env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        load(Some(&path), env, flags)
            .map_err(|e| e.to_string().replace(&format!("{}/", dir.path().display()), ""))
    }

    fn error_for(text: &str) -> String {
        from_text(text, &[], &Flags::default()).expect_err("refused")
    }

    #[test]
    fn empty_configuration_equals_the_defaults() {
        let (config, _) = load(None, [], &Flags::default()).expect("load failed");
        assert_eq!(config, Config::default());
    }

    #[test]
    fn flags_override_environment_and_environment_overrides_file() {
        let flags = Flags {
            listen: vec![("amqp".to_owned(), "off".to_owned())],
            log: Some("debug".to_owned()),
            ..Flags::default()
        };
        let env = [
            ("FRAMEGATE_STORAGE__SYNC", "interval"),
            ("FRAMEGATE_DATA_DIR", "/tmp/x"),
            ("FRAMEGATE_LISTENERS__AMQP_HTTP__ADDR", "127.0.0.1:1"),
            ("FRAMEGATE_LOG__LEVEL", "error"),
            ("FRAMEGATE_VHOSTS", r#"["/", "a"]"#),
            ("FRAMEGATE_AUTH__USERS", r#"[{ name = "u", password = "1", tags = ["monitoring"] }]"#),
        ];
        let text = "data_dir = \"d\"\n[storage]\nbackend = \"memory\"\nsync = \"group\"\n[listeners.amqp]\naddr = \"127.0.0.1:9\"\nvhost = \"/\"\n";
        let (config, origins) = from_text(text, &env, &flags).expect("load failed");
        assert_eq!(config.storage.backend, Backend::Memory);
        assert_eq!(config.storage.sync, SyncMode::Interval);
        assert_eq!(config.data_dir, PathBuf::from("/tmp/x"));
        assert_eq!(config.vhosts, ["/", "a"]);
        assert_eq!(config.auth.users[0].password.0, "1");
        assert_eq!(config.log.level.as_str(), "debug");
        assert_eq!(config.listeners["amqp"].addr.as_deref(), Some("off"));
        assert_eq!(config.listeners["amqp"].vhost.as_deref(), Some("/"));
        assert_eq!(config.listeners["amqp-http"].addr.as_deref(), Some("127.0.0.1:1"));
        assert_eq!(origins.of("storage.sync"), Origin::Env("FRAMEGATE_STORAGE__SYNC".to_owned()));
        assert_eq!(origins.of("auth.users[0].name"), Origin::Env("FRAMEGATE_AUTH__USERS".to_owned()));
        assert_eq!(origins.of("log.level"), Origin::Flag("--log"));
    }

    #[test]
    fn quoted_number_in_the_environment_stays_a_string() {
        let env = [
            ("FRAMEGATE_AUTH__TOKENS", r#"[{ name = "u", token = "7", tags = ["monitoring"] }]"#),
            ("FRAMEGATE_STORAGE__WIRE_CODEC", "frame"),
        ];
        let (config, _) = from_text("", &env, &Flags::default()).expect("load failed");
        assert_eq!(config.auth.tokens[0].token.0, "7");
    }

    #[test]
    fn container_platform_variables_are_ignored() {
        let env = [
            ("FRAMEGATE_PORT", "tcp://10.0.0.1:8080"),
            ("FRAMEGATE_SERVICE_HOST", "10.0.0.1"),
            ("FRAMEGATE_SERVICE_PORT_AMQP", "5672"),
            ("FRAMEGATE_PORT_8080_TCP_ADDR", "10.0.0.1"),
            ("FRAMEGATE_CLUSTER_SERVICE_HOST", "10.0.0.2"),
            ("FRAMEGATE_AUTH_PORT", "tcp://10.0.0.3:80"),
            ("FRAMEGATE_NAME", "/app/framegate"),
            ("FRAMEGATE_ENV_FRAMEGATE_LOG__LEVEL", "debug"),
            ("FRAMEGATE_URL", "x"),
        ];
        assert_eq!(from_text("", &env, &Flags::default()).expect("load failed").0, Config::default());
    }

    #[test]
    fn unknown_key_error_lists_the_known_keys() {
        assert_eq!(
            error_for("[shutdown]\ngrace = 5\n"),
            "framegate.toml: shutdown.grace = 5: unknown field `grace`, expected `drain_ms` or `grace_ms`"
        );
        assert!(error_for("storrage = 1\n").starts_with(
            "framegate.toml: storrage = 1: unknown field `storrage`, expected one of `data_dir`, `shards`"
        ));
    }

    #[test]
    fn invalid_value_error_states_what_is_expected() {
        assert_eq!(
            error_for("[storage]\nsegment_bytes = 67108864\nsync = \"never\"\n"),
            "framegate.toml: storage.sync = \"never\": unknown variant `never`, expected `group` or `interval`"
        );
        assert_eq!(
            error_for("[limits]\nqueues_max = \"many\"\n"),
            "framegate.toml: limits.queues_max = \"many\": invalid type: string \"many\", expected a non-negative integer"
        );
        assert_eq!(
            error_for("shards = -1"),
            "framegate.toml: shards = -1: invalid value: integer `-1`, expected a non-negative integer"
        );
        assert!(error_for("data_dir = 5").ends_with("invalid type: integer `5`, expected a string"));
    }

    #[test]
    fn section_of_the_wrong_type_is_refused() {
        let numbers =
            ["storage", "auth.jwt", "listeners", "listeners.http", "engines.a"].map(|key| (key, "1"));
        for (key, value) in numbers.into_iter().chain([("listeners", "[]")]) {
            let message = error_for(&format!("{key} = {value}"));
            assert!(message.starts_with(&format!("framegate.toml: {key} = {value}: ")), "{message}");
            assert!(message.ends_with("expected a table"), "{message}");
        }
    }

    #[test]
    fn errors_name_the_array_element_and_mask_secrets() {
        let text = "[[auth.users]]\nname = \"a\"\n[[auth.users]]\nname = \"b\"\npassword = 7\n";
        let message = error_for(text);
        assert!(
            message.starts_with("framegate.toml: auth.users[1].password = ***: invalid type"),
            "{message}"
        );
    }

    #[test]
    fn error_names_the_invalid_variable() {
        let env = [("FRAMEGATE_HTTP__STREAMS_MAX", "lots")];
        let message = from_text("", &env, &Flags::default()).expect_err("refused");
        assert!(
            message.starts_with(
                "environment FRAMEGATE_HTTP__STREAMS_MAX: http.streams_max = \"lots\": invalid type"
            ),
            "{message}"
        );
        let env = [("FRAMEGATE_HTTP__STREEMS", "1")];
        let message = from_text("", &env, &Flags::default()).expect_err("refused");
        assert!(message.contains("unknown field `streems`"), "{message}");
    }

    #[test]
    fn a_syntax_error_has_line_and_column() {
        assert!(
            error_for("shards = 1\nvhosts = [\n\"/\" \"a\"]").starts_with("framegate.toml:3:5: "),
            "{}",
            error_for("shards = 1\nvhosts = [\n\"/\" \"a\"]")
        );
    }

    #[test]
    fn common_toml_mistakes_get_a_hint() {
        for (text, hint) in [
            ("[listeners.http]\naddr=127.0.0.1:8080", "needs double quotes"),
            ("[log]\nlevel=“info”", "typographic quote"),
            ("[log]\nlevel =\u{a0}\"info\"", "non-breaking space"),
            ("[auth.users]\nname = \"a\"", "[[SECTION]]"),
        ] {
            let message = error_for(text);
            assert!(message.contains(hint), "{message}");
        }
    }

    #[test]
    fn error_names_the_missing_file() {
        let message =
            load(Some(Path::new("/nowhere/x.toml")), [], &Flags::default()).expect_err("refused").to_string();
        assert!(message.starts_with("/nowhere/x.toml: cannot be read: No such file"), "{message}");
    }
}
