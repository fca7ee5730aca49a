//! Validates the ranges of configured values and the relations between them, without any I/O.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use framegate_adaptor_api::internal::route_hooks;
use framegate_adaptor_api::payload::Converter;
use framegate_broker::Name;
use framegate_management::internal::{checked_scopes, vhost_of_scope};

use super::backend::Backend;
use super::engines;
use super::error::ConfigError;
use super::identities::PermissionSection;
use super::layers::Origins;
use super::memory::MEMORY_BYTES_MIN;
use super::secrets::check_secret_source;
use super::sections::{Config, SHARDS_MAX};

/// The upper bound of every count and size, far enough below `i64::MAX` that sums cannot overflow.
const SIZE_MAX: u64 = 1 << 40;

/// The remedy for a setting that names an unlisted vhost. The configuration is checked without the stored data.
pub(super) const LIST_THE_VHOST: &str = "add it to vhosts, even if it was created at run time";

/// Validates every section and returns the first invalid value.
pub(crate) fn validate(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    check_general(config, origins)?;
    check_ranges(config, origins)?;
    check_listeners(config, origins)?;
    check_routes(config, origins)?;
    check_placement(config, origins)?;
    config.storage.jetstream.validate(origins)?;
    config.tracing.validate(origins)?;
    config.cluster.validate(config.cluster_listener(), origins)?;
    check_backend(config, origins)?;
    engines::validate(config, origins)?;
    check_auth(config, origins)
}

fn check_placement(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    for (vhost, shard) in &config.placement {
        let invalid = |detail| Err(origins.error(&format!("placement.{vhost}"), shard, detail));
        // The vhost may be one that is created at run time.
        if let Err(error) = Name::declared(vhost) {
            return invalid(error.to_string());
        }
        if *shard >= config.shards {
            return invalid(format!("must be less than shards = {}", config.shards));
        }
    }
    Ok(())
}

fn check_backend(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    let is_jetstream = config.storage.backend == Backend::JetStream;
    if is_jetstream && !cfg!(feature = "jetstream") {
        let detail = "this framegate was built without JetStream; build one that has it, in the source \
                      directory, with: cargo build --release --locked -p framegate --features jetstream";
        return Err(origins.error("storage.backend", "\"jetstream\"", detail));
    }
    if config.cluster.edge && !is_jetstream {
        return Err(origins.error(
            "cluster.edge",
            true,
            "an edge gateway requires storage.backend = \"jetstream\"",
        ));
    }
    if config.cluster.edge && config.cluster_listener().is_none() {
        let detail =
            "an edge gateway requires listeners.cluster, whose settings secure its links to the owners";
        return Err(origins.error("cluster.edge", true, detail));
    }
    if let Some((_, addr)) = config.cluster_listener().filter(|_| !is_jetstream) {
        let detail = "a cluster requires storage.backend = \"jetstream\"";
        return Err(origins.error("listeners.cluster.addr", format!("\"{addr}\""), detail));
    }
    Ok(())
}

fn check_general(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    if config.data_dir.as_os_str().is_empty() {
        return Err(origins.error("data_dir", "\"\"", "must be a directory"));
    }
    for name in &config.vhosts {
        if let Err(error) = Name::declared(name) {
            return Err(origins.error("vhosts", format!("{name:?}"), error.to_string()));
        }
    }
    let vhost_list = || format!("{:?}", config.vhosts);
    if !config.vhosts.iter().any(|v| v == "/") {
        return Err(origins.error("vhosts", vhost_list(), "must contain \"/\""));
    }
    let mut seen = BTreeSet::new();
    if !config.vhosts.iter().all(|vhost| seen.insert(vhost)) {
        return Err(origins.error("vhosts", vhost_list(), "must not contain a name twice"));
    }
    Ok(())
}

fn check_ranges(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    let between = |key: &str, value: u64, min: u64, max: u64| {
        if (min..=max).contains(&value) {
            return Ok(());
        }
        Err(origins.error(key, value, format!("must be from {min} to {max}")))
    };
    for (key, value) in config.limits.values() {
        let min = u64::from(!matches!(key, "snapshot_every_ms" | "stop_full_ms" | "disk_free_min_bytes"));
        between(&format!("limits.{key}"), value, min, SIZE_MAX)?;
    }
    if let Some(bytes) = config.limits.memory_bytes {
        between("limits.memory_bytes", bytes, MEMORY_BYTES_MIN, SIZE_MAX)?;
    }
    let message = config.limits.message_bytes_max as u64;
    between("limits.message_bytes_max", message, 4096, 129 * 1024 * 1024)?;
    between("limits.pacing_latency_ms", config.limits.pacing_latency_ms, 0, 3_600_000)?;
    between("tracing.spans_per_second_max", config.tracing.spans_per_second_max, 1, 1_000_000)?;
    let storage = &config.storage;
    between("storage.interval_ms", storage.interval_ms, 1, 60_000)?;
    between("storage.segment_bytes", storage.segment_bytes, 4096, 1 << 31)?;
    between("storage.jetstream.replicas", storage.jetstream.replicas.into(), 1, 5)?;
    between("storage.jetstream.timeout_ms", storage.jetstream.timeout_ms, 100, 3_600_000)?;
    between("shards", config.shards.into(), 1, SHARDS_MAX.into())?;
    between("cluster.lease_ms", config.cluster.lease_ms, 100, 600_000)?;
    between("cluster.spread_after_ms", config.cluster.spread_after_ms, 0, 86_400_000)?;
    let http = &config.http;
    between("http.request_timeout_ms", http.request_timeout_ms, 1, 3_600_000)?;
    between("http.head_timeout_ms", http.head_timeout_ms, 1, 3_600_000)?;
    between("http.idle_timeout_ms", http.idle_timeout_ms, 1, 3_600_000)?;
    between("http.body_bytes_max", http.body_bytes_max as u64, 1024, 1024 * 1024 * 1024)?;
    between("http.head_bytes_max", http.head_bytes_max as u64, 8192, 1024 * 1024)?;
    between("http.headers_max", http.headers_max as u64, 16, 4096)?;
    between("http.requests_max", http.requests_max as u64, 1, 1_000_000)?;
    http.streams_max.map_or(Ok(()), |max| between("http.streams_max", max as u64, 1, 1_000_000))?;
    between("presence.leave_delay_ms", config.presence.leave_delay_ms, 0, 60_000)?;
    between("shutdown.drain_ms", config.shutdown.drain_ms, 0, 3_600_000)?;
    between("shutdown.grace_ms", config.shutdown.grace_ms, 0, 3_600_000)
}

fn check_listeners(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    for (name, listener) in &config.listeners {
        if let Some(addr) = listener.addr.as_deref().filter(|a| *a != "off")
            && addr.parse::<SocketAddr>().is_err()
        {
            return Err(origins.error(
                &format!("listeners.{name}.addr"),
                format!("{addr:?}"),
                "must be IP:PORT, such as \"127.0.0.1:8080\" or \"[::1]:0\", or \"off\"",
            ));
        }
        if let Some(vhost) = listener.vhost.as_ref().filter(|v| !config.vhosts.contains(v)) {
            let detail = format!("must be one of vhosts = {:?}; {LIST_THE_VHOST}", config.vhosts);
            return Err(origins.error(&format!("listeners.{name}.vhost"), format!("{vhost:?}"), detail));
        }
        let Some(tls) = &listener.tls else { continue };
        for (key, file) in [("certificate_file", &tls.certificate_file), ("key_file", &tls.key_file)] {
            if file.as_os_str().is_empty() {
                let detail = "must be a PEM file; TLS needs certificate_file and key_file";
                return Err(origins.error(&format!("listeners.{name}.tls.{key}"), "(unset)", detail));
            }
        }
    }
    Ok(())
}

/// Returns `true` if `user` needs no password, because a listener accepts client certificates or names that user.
fn logs_in_without_password(config: &Config, user: &str) -> bool {
    config.listeners.values().any(|listener| {
        listener.anonymous_user.as_deref() == Some(user)
            || listener.tls.as_ref().is_some_and(|tls| tls.client_authority_file.is_some())
    })
}

/// Reports an unknown `anonymous_user` as the likely reason why no listener names `user`, who has no password.
/// An unknown name is otherwise valid, because users can be created at runtime.
fn check_anonymous_user_spelling(config: &Config, origins: &Origins, user: &str) -> Result<(), ConfigError> {
    for (name, listener) in &config.listeners {
        let Some(named) = &listener.anonymous_user else { continue };
        if !config.auth.users.iter().any(|known| known.name == *named) {
            let key = format!("listeners.{name}.anonymous_user");
            let detail = format!("is not in auth.users; name {user:?} here, or give {user:?} a password");
            return Err(origins.error(&key, format!("{named:?}"), detail));
        }
    }
    Ok(())
}

/// Checks that an unknown `anonymous_user` cannot get the shared `auth.topic_rules`.
fn check_shared_rules(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    let auth = &config.auth;
    // A listener's anonymous user logs in like a client certificate, so an unknown name would get the shared rules.
    for (name, listener) in &config.listeners {
        if let Some(named) = &listener.anonymous_user
            && auth.any_certificate
            && !auth.users.iter().any(|user| user.name == *named)
        {
            let key = format!("listeners.{name}.anonymous_user");
            let detail = "must be in auth.users if auth.any_certificate is set";
            return Err(origins.error(&key, format!("{named:?}"), detail));
        }
    }
    Ok(())
}

fn check_auth(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    check_shared_rules(config, origins)?;
    let mut names = BTreeSet::new();
    for (index, user) in config.auth.users.iter().enumerate() {
        let path = format!("auth.users[{index}]");
        let has_no_password = user.password.is_empty() && user.password_file.is_none();
        if user.password_hash.is_empty() && !(has_no_password && logs_in_without_password(config, &user.name))
        {
            if has_no_password {
                check_anonymous_user_spelling(config, origins, &user.name)?;
            }
            check_secret_source(
                origins,
                &path,
                "password",
                user.password.is_empty(),
                user.password_file.is_some(),
            )?;
        }
        if !names.insert(&user.name) {
            return Err(origins.error(&format!("{path}.name"), format!("{:?}", user.name), "is a duplicate"));
        }
        if !user.scopes.is_empty() {
            let has_others = user.topic_rules.is_some()
                || !user.permissions.is_empty()
                || !user.topic_permissions.is_empty();
            check_scopes(config, origins, &path, &user.name, &user.scopes, has_others)?;
        } else if user.topic_rules.is_none() {
            check_identity(config, origins, &path, &user.name, &user.tags, &user.permissions)?;
        } else if !user.permissions.is_empty() || !user.topic_permissions.is_empty() {
            let detail = "cannot be combined with permissions or topic_permissions";
            return Err(origins.error(&format!("{path}.topic_rules"), "[..]", detail));
        }
        for (index, permission) in user.topic_permissions.iter().enumerate() {
            check_vhost(config, origins, &format!("{path}.topic_permissions[{index}]"), &permission.vhost)?;
        }
    }
    for (index, token) in config.auth.tokens.iter().enumerate() {
        let path = format!("auth.tokens[{index}]");
        check_secret_source(origins, &path, "token", token.token.is_empty(), token.token_file.is_some())?;
        if token.scopes.is_empty() {
            check_identity(config, origins, &path, &token.name, &token.tags, &token.permissions)?;
        } else {
            let has_others = !token.permissions.is_empty() || !token.topic_permissions.is_empty();
            check_scopes(config, origins, &path, &token.name, &token.scopes, has_others)?;
        }
        for (index, permission) in token.topic_permissions.iter().enumerate() {
            check_vhost(config, origins, &format!("{path}.topic_permissions[{index}]"), &permission.vhost)?;
        }
    }
    Ok(())
}

/// `has_others` says whether the account also has permissions or topic rules.
fn check_scopes(
    config: &Config,
    origins: &Origins,
    path: &str,
    name: &str,
    scopes: &[String],
    has_others: bool,
) -> Result<(), ConfigError> {
    let error = |detail: String| origins.error(&format!("{path}.scopes"), "[..]", detail);
    if has_others {
        let detail = "cannot be combined with permissions, topic_permissions or topic_rules; write those as scopes too";
        return Err(error(detail.to_owned()));
    }
    for scope in checked_scopes(name, scopes).map_err(error)? {
        if vhost_of_scope(name, &scope)
            .is_some_and(|vhost| !config.vhosts.iter().any(|known| vhost == **known))
        {
            let vhosts = &config.vhosts;
            return Err(error(format!(
                "{scope:?} must be for @* or one of vhosts = {vhosts:?}; {LIST_THE_VHOST}"
            )));
        }
    }
    Ok(())
}

fn check_identity(
    config: &Config,
    origins: &Origins,
    path: &str,
    name: &str,
    tags: &[String],
    permissions: &[PermissionSection],
) -> Result<(), ConfigError> {
    for (key, text) in [("name", name)].into_iter().chain(tags.iter().map(|t| ("tags", t.as_str()))) {
        if let Err(error) = Name::declared(text) {
            return Err(origins.error(&format!("{path}.{key}"), format!("{text:?}"), error.to_string()));
        }
    }
    if permissions.is_empty() && tags.is_empty() {
        return Err(origins.error(
            &format!("{path}.permissions"),
            "[]",
            "grants no access; add scopes, such as scopes = [\"read:topic:orders.#\"], a permission or a tag",
        ));
    }
    for (index, permission) in permissions.iter().enumerate() {
        let path = format!("{path}.permissions[{index}]");
        check_vhost(config, origins, &path, &permission.vhost)?;
        let patterns =
            [("configure", &permission.configure), ("write", &permission.write), ("read", &permission.read)];
        for (key, pattern) in patterns {
            if let Err(error) = regex_lite::Regex::new(pattern) {
                let detail = format!("must be a regular expression: {error}");
                return Err(origins.error(&format!("{path}.{key}"), format!("{pattern:?}"), detail));
            }
        }
    }
    Ok(())
}

fn check_routes(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    let hooks = route_hooks(Converter::default());
    framegate_broker::routes::validate(&config.routes, &config.vhosts, &hooks).map_err(|(index, error)| {
        let route = &config.routes[index];
        let detail = if route.vhost.as_ref().is_some_and(|vhost| !config.vhosts.contains(vhost)) {
            format!("{error}; {LIST_THE_VHOST}")
        } else {
            error.to_string()
        };
        origins.error(&format!("routes[{index}]"), format!("{:?}", route.name()), detail)
    })
}

fn check_vhost(config: &Config, origins: &Origins, path: &str, vhost: &String) -> Result<(), ConfigError> {
    if vhost == "*" || config.vhosts.contains(vhost) {
        return Ok(());
    }
    let detail = format!("must be \"*\" or one of vhosts = {:?}; {LIST_THE_VHOST}", config.vhosts);
    Err(origins.error(&format!("{path}.vhost"), format!("{vhost:?}"), detail))
}

#[cfg(test)]
mod tests {
    use super::super::identities::{SecretText, UserSection};
    use super::super::listener::{ListenerSection, TlsSection};
    use super::*;

    fn error_for(change: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::default();
        change(&mut config);
        validate(&config, &Origins::default()).expect_err("refused").to_string()
    }

    fn user() -> UserSection {
        UserSection {
            name: "ann".to_owned(),
            password: SecretText("x".to_owned()),
            permissions: vec![PermissionSection::default()],
            ..UserSection::default()
        }
    }

    #[test]
    fn defaults_are_in_range() {
        assert_eq!(validate(&Config::default(), &Origins::default()), Ok(()));
    }

    #[test]
    fn out_of_range_errors_state_the_range() {
        assert_eq!(
            error_for(|c| c.limits.queues_max = 0),
            "default configuration: limits.queues_max = 0: must be from 1 to 1099511627776"
        );
        assert_eq!(
            error_for(|c| c.shutdown.grace_ms = 3_600_001),
            "default configuration: shutdown.grace_ms = 3600001: must be from 0 to 3600000"
        );
        assert_eq!(
            error_for(|c| c.limits.pacing_latency_ms = 3_600_001),
            "default configuration: limits.pacing_latency_ms = 3600001: must be from 0 to 3600000"
        );
        assert!(error_for(|c| c.vhosts.push("/".to_owned())).contains("must not contain a name twice"));
        assert!(error_for(|c| c.vhosts.clear()).contains("must contain \"/\""));
        assert_eq!(error_for(|c| c.shards = 65), "default configuration: shards = 65: must be from 1 to 64");
    }

    #[test]
    fn listener_addresses_are_ip_and_port_or_off() {
        let with = |addr: &str| ListenerSection { addr: Some(addr.to_owned()), ..ListenerSection::default() };
        assert!(
            error_for(|c| drop(c.listeners.insert("http".into(), with("8080"))))
                .contains("listeners.http.addr = \"8080\": must be IP:PORT")
        );
        let mut config = Config::default();
        config.listeners.insert("http".into(), with("off"));
        assert_eq!(validate(&config, &Origins::default()), Ok(()));
    }

    #[test]
    fn a_listener_needs_a_vhost_that_exists() {
        let message = error_for(|c| {
            let listener = ListenerSection { vhost: Some("b".to_owned()), ..ListenerSection::default() };
            c.listeners.insert("http".into(), listener);
        });
        assert!(
            message
                .contains("listeners.http.vhost = \"b\": must be one of vhosts = [\"/\"]; add it to vhosts"),
            "{message}"
        );
    }

    #[test]
    fn tls_needs_a_certificate_and_a_key() {
        let message = error_for(|c| {
            let tls = Some(TlsSection { certificate_file: "a.pem".into(), ..TlsSection::default() });
            c.listeners.insert("http".into(), ListenerSection { tls, ..ListenerSection::default() });
        });
        assert!(message.contains("listeners.http.tls.key_file = (unset): must be a PEM file"), "{message}");
    }

    #[test]
    fn password_is_optional_with_client_certificates() {
        let mut config = Config::default();
        config.auth.users = vec![UserSection { password: SecretText::default(), ..user() }];
        assert!(validate(&config, &Origins::default()).is_err());
        let tls = TlsSection {
            certificate_file: "a.pem".into(),
            key_file: "a.key".into(),
            client_authority_file: Some("clients.pem".into()),
            ..TlsSection::default()
        };
        config
            .listeners
            .insert("http".into(), ListenerSection { tls: Some(tls), ..ListenerSection::default() });
        assert_eq!(validate(&config, &Origins::default()), Ok(()));
    }

    #[test]
    fn topic_rules_that_would_be_ignored_or_misapplied_are_refused() {
        let with_both = UserSection { topic_rules: Some(Vec::new()), ..user() };
        assert!(error_for(|c| c.auth.users = vec![with_both]).contains("cannot be combined"));
        let message = error_for(|c| {
            c.auth.any_certificate = true;
            c.listeners.entry("toy".to_owned()).or_default().anonymous_user = Some("missing".to_owned());
        });
        assert!(message.contains("must be in auth.users"), "{message}");
    }

    #[test]
    fn users_need_a_secret_and_a_permission() {
        let without_permission = UserSection { permissions: Vec::new(), ..user() };
        assert!(
            error_for(|c| c.auth.users = vec![without_permission])
                .contains("auth.users[0].permissions = []: grants no access")
        );
        let without_secret = UserSection { password: SecretText::default(), ..user() };
        assert!(
            error_for(|c| c.auth.users = vec![user(), without_secret])
                .contains("auth.users[1].password = (unset): set either password or password_file")
        );
        assert!(
            error_for(|c| c.auth.users = vec![user(), user()])
                .contains("auth.users[1].name = \"ann\": is a duplicate")
        );
        let bad = PermissionSection { read: "(".to_owned(), ..PermissionSection::default() };
        let with_bad = UserSection { permissions: vec![bad], ..user() };
        assert!(
            error_for(|c| c.auth.users = vec![with_bad])
                .contains("auth.users[0].permissions[0].read = \"(\": must be a regular expression")
        );
    }
}
