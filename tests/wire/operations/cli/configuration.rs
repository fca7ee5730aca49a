//! The forms in which people write configuration values and save configuration files.

use harness::gateway::run;

use crate::tls::authority::{Authority, tls_setting};

/// Runs `--check` on a file, and returns the effective configuration or the error.
pub(crate) fn check(file: impl AsRef<[u8]>, env: &[(&str, &str)], flags: &[&str]) -> Result<String, String> {
    let dir = tempfile::tempdir().expect("temporary directory");
    std::fs::write(dir.path().join("c.toml"), file).expect("the configuration");
    match run(&[&["--check", "--config", "c.toml"], flags].concat(), env, dir.path()) {
        (Some(0), stdout, _) => Ok(stdout),
        (Some(2), _, stderr) => Err(stderr),
        other => panic!("{other:?}"),
    }
}

#[test]
fn listen_only_turns_off_the_default_and_the_configured_listeners() {
    let file = "listeners.mqtt.addr = '127.0.0.1:1883'\nlisteners.stomp.addr = '127.0.0.1:61613'\n";
    let flags = [
        "--listen-only",
        "http=127.0.0.1:1",
        "--listen-only",
        "mqtt=127.0.0.1:2",
        "--listen",
        "amqp=127.0.0.1:3",
    ];
    let effective = check(file, &[], &flags).expect("accepted");
    let mut open: Vec<_> =
        effective.lines().filter(|line| line.starts_with("addr = ") && !line.contains("off")).collect();
    open.sort_unstable();
    assert_eq!(open, [1, 2, 3].map(|port| format!("addr = \"127.0.0.1:{port}\"")));
    let error = check("", &[], &["--listen-only", "htp=127.0.0.1:0"]).expect_err("an unknown listener");
    assert!(error.contains("htp"), "{error}");
}

#[test]
fn typed_values_equal_their_canonical_form() {
    let settings = [
        ("limits.disk_free_min_bytes", r#""1GB""#, "1000000000"),
        ("limits.topic_bytes_max", r#""1.5 gib""#, "1610612736"),
        ("limits.window_bytes", r#""65536""#, "65536"),
        ("limits.topic_age_ms_max", r#""7D""#, "604800000"),
        ("limits.topic_idle_ms", r#""1h 30m""#, "5400000"),
        ("log.level", r#""INFO""#, r#""info""#),
        ("storage.sync", r#""Interval""#, r#""interval""#),
        ("storage.backend", r#""Memory""#, r#""memory""#),
        ("storage.wire_codec", r#""FRAME""#, r#""frame""#),
        ("conversion.prefer_json", r#""True""#, "true"),
        ("http.trusted_proxies", r#"["localhost"]"#, r#"["127.0.0.1", "::1"]"#),
        ("listeners.http.addr", r#""LocalHost:8081""#, r#""127.0.0.1:8081""#),
        ("listeners.eventmesh.addr", r#""OFF""#, r#""off""#),
        ("routes", r#"[{ from = "Topic:A", to = "QUEUE:B" }]"#, r#"[{ from = "topic:A", to = "queue:B" }]"#),
        ("protocols.amqp.heartbeat_s", r#""2m""#, "120"),
        ("protocols.amqp.frame_bytes_max", r#""64KiB""#, "65536"),
        ("protocols.cloudevents.strict_headers", r#""TRUE""#, "true"),
        ("protocols.cloudevents.webhooks.disable_after_s", r#""1w""#, "604800"),
        ("protocols.bunqueue.webhooks.allow_addresses", r#"["localhost"]"#, r#"["127.0.0.1", "::1"]"#),
    ];
    let typed: String = settings.iter().map(|(key, typed, _)| format!("{key} = {typed}\n")).collect();
    let canonical: String = settings.iter().map(|(key, _, value)| format!("{key} = {value}\n")).collect();
    let lines = |result: Result<String, String>| {
        std::collections::BTreeSet::from_iter(result.expect("accepted").lines().map(str::to_owned))
    };
    let expected = lines(check(canonical, &[], &[]));
    assert_eq!(lines(check(typed, &[], &[])), expected);

    let variables = settings.map(|(key, typed, _)| {
        (format!("FRAMEGATE_{}", key.replace('.', "__").to_uppercase()), typed.trim_matches('"'))
    });
    let env: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    assert_eq!(lines(check("", &env, &[])), expected);

    let flags = ["--log", "DEBUG", "--listen", "http=localhost:8081"];
    let effective = check("protocols.eventmesh.push_body = \"CloudEvents\"", &[], &flags).expect("accepted");
    assert!(effective.contains("level = \"debug\"") && effective.contains("127.0.0.1:8081"), "{effective}");
}

#[test]
fn the_check_interval_has_two_names() {
    let expected = check("limits.look_every_ms = 2000", &[], &[]).expect("accepted");
    assert!(expected.contains("look_every_ms = 2000"), "{expected}");
    assert_eq!(check("limits.check_interval_ms = \"2s\"", &[], &[]).as_ref(), Ok(&expected));
    assert_eq!(check("", &[("FRAMEGATE_LIMITS__CHECK_INTERVAL_MS", "2000")], &[]).as_ref(), Ok(&expected));
    let both = "[limits]\nlook_every_ms = 1\ncheck_interval_ms = 2";
    let error = check(both, &[], &[]).expect_err("refused");
    assert!(error.contains("duplicate field `look_every_ms`"), "{error}");
}

#[test]
fn invalid_units_name_the_key_and_the_value() {
    for (setting, expected) in [
        (r#"limits.window_bytes = "1,5MB""#, "a size such as"),
        (r#"limits.window_bytes = "7d""#, "a size such as"),
        (r#"limits.window_bytes = "-1MB""#, "a size such as"),
        (r#"limits.window_bytes = "99999EB""#, "too large"),
        (r#"limits.topic_idle_ms = "1GB""#, "a duration such as"),
        (r#"limits.topic_idle_ms = "5M""#, "ambiguous"),
        (r#"limits.queues_max = "1k""#, "a non-negative integer"),
        (r#"protocols.amqp.heartbeat_s = "1500ms""#, "a whole number of seconds"),
    ] {
        let error = check(setting, &[], &[]).expect_err(setting);
        assert!(error.contains(&format!("c.toml: {setting}: ")) && error.contains(expected), "{error}");
    }
    let error = check("", &[("FRAMEGATE_SHUTDOWN__GRACE_MS", "soon")], &[]).expect_err("refused");
    assert!(error.contains("FRAMEGATE_SHUTDOWN__GRACE_MS: shutdown.grace_ms = \"soon\""), "{error}");
}

#[test]
fn numbers_that_are_not_finite_are_refused() {
    for setting in ["protocols.bunqueue.attributes_key = nan", "protocols.amqp = inf", "shards = -inf"] {
        let error = check(setting, &[], &[]).expect_err(setting);
        assert!(error.contains(&format!("c.toml: {setting}: expected a finite number")), "{error}");
    }
}

#[test]
fn files_may_have_a_byte_order_mark_and_crlf() {
    let text = "\u{feff}vhosts = [\"/\", \"café\"]\r\n[log]\r\nlevel = \"warn\"\r\n";
    let expected = check(text[3..].replace('\r', ""), &[], &[]).expect("accepted");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
    for file in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(check(file, &[], &[]).as_ref(), Ok(&expected));
    }
    let error = check(b"data_dir = \"caf\xe9\"", &[], &[]).expect_err("refused");
    assert!(error.contains("save the file as UTF-8"), "{error}");
}

#[test]
fn the_defaults_file_is_the_lowest_layer() {
    let defaults = tempfile::NamedTempFile::new().expect("temporary file");
    let path = defaults.path().to_str().expect("a UTF-8 path");
    std::fs::write(path, "[limits]\nqueues_max = 11\ntopics_max = 12\nbindings_max = 13\nwaiters_max = 0\n")
        .expect("the defaults");
    let env = [("FRAMEGATE_DEFAULTS", path), ("FRAMEGATE_LIMITS__BINDINGS_MAX", "33")];
    let effective = check("[limits]\ntopics_max = 22\nbindings_max = 23\nwaiters_max = 1", &env, &[]);
    let effective = effective.expect("accepted");
    for line in ["queues_max = 11\n", "topics_max = 22\n", "bindings_max = 33\n"] {
        assert!(effective.contains(line), "{line}{effective}");
    }
    let error = check("limits.topics_max = 22", &env, &[]).expect_err("refused");
    assert!(error.contains(&format!("{path}: limits.waiters_max = 0")), "{error}");
}

#[test]
fn typed_plugin_settings_and_anonymous_users_are_checked() {
    for (file, expected) in [
        ("protocols.syslog.topik = 'a'", "unknown field `topik`"),
        ("protocols.syslog.topic = 1", "topic: invalid type, expected a string"),
        ("protocols.syslog.topic = 'logs.*'", "has a wildcard"),
        ("listeners.messagex.anonymous_user = 'devcies'\nauth.users = [{ name = 'devices' }]", "devcies"),
        ("listeners.http.anonymous_user = 'a'", "applies only to TCP and UDP protocols"),
        (
            "listeners.cloudevents = { addr = '127.0.0.1:0', anonymous_user = 'a' }",
            "HTTP listeners of plugins",
        ),
        (
            "listeners.eventmesh-admin = { addr = '127.0.0.1:0', anonymous_user = 'a' }",
            "HTTP listeners of plugins",
        ),
        ("listeners.mqtt-ws.anonymous_user = 'a'", "that have an addr"),
        ("listeners.mqtt.ignore_wrong_credentials = true", "needs anonymous_user"),
    ] {
        let error = check(file, &[], &[]).expect_err(file);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_variable_gives_a_plugins_string_setting_its_exact_text() {
    for text in ["12345678", "007", "1e3", "true", "0x10", "1_000"] {
        let effective = check("", &[("FRAMEGATE_PROTOCOLS__SYSLOG__TOPIC", text)], &[]).expect(text);
        assert!(effective.contains(&format!("topic = \"{text}\"")), "{effective}");
    }
    // A numeric setting stays a number, and an invalid one is still refused.
    let sessions = |text| check("", &[("FRAMEGATE_PROTOCOLS__MQTT__SESSIONS_MAX", text)], &[]);
    assert!(sessions("7").expect("a number").contains("sessions_max = 7\n"));
    assert!(sessions("-1").expect_err("refused").contains("sessions_max = -1"));
}

#[test]
fn errors_name_the_key_of_a_misplaced_secret_without_its_value() {
    const KEY_FORM: &str = r#"keys = [{ algorithm = "HS256", secret = "..." }]"#;
    let mut failures = Vec::new();
    let mut expect = |input: &str, result: Result<String, String>, expected: &str| {
        let error = result.expect_err(input);
        if !error.contains(expected) || error.contains("hunter2") || error.contains("31415926") {
            failures.push(format!("{input} => {error}"));
        }
    };
    for (file, expected) in [
        ("auth.jwt.keys = ['hunter2']", "auth.jwt.keys[0] = ***: invalid type: string, expected a table"),
        ("auth.jwt.keys = ['hunter2']", KEY_FORM),
        ("auth.jwt.keys = 'hunter2'", KEY_FORM),
        ("auth.jwt = { issuer = 'i', audience = 'a', keys = [['HS256', 'hunter2']] }", KEY_FORM),
        ("auth.jwt.keys = [31415926]", KEY_FORM),
        ("auth.jwt.keys = ['a, expected hunter2']", KEY_FORM),
        ("auth.jwt.keys = [{ key = 'hunter2' }]", "auth.jwt.keys[0].key = ***: unknown field `key`"),
        ("auth.jwt = 'hunter2'", "auth.jwt = ***"),
        ("jwt.signing_key = 'hunter2'", "unknown field `jwt`"),
        ("auth.tokens = ['hunter2']", r#"tokens = [{ name = "...", token = "..." }]"#),
        ("auth.users = ['ann:hunter2']", r#"users = [{ name = "...", password = "..." }]"#),
        ("[auth.users]\nann = 'hunter2'", "auth.users.ann = ***"),
        ("[auth.users]\nann = 31415926", "auth.users.ann = ***"),
        ("cluster = 'hunter2'", "cluster = ***"),
        ("cluster.secret = hunter2", "c.toml:1:18"),
        ("cluster.secret = 'hunter2", "c.toml:1:"),
        ("cluster.secret = 31415926535897932384626433832795", "c.toml:1:"),
        ("storage.jetstream.servers = 'nats://ann:hunter2@n'", "expected a sequence"),
        ("storage.options = 'password=hunter2'", "storage.options = ***"),
        ("storage.options.pin = 31415926", "storage.options.pin = ***"),
        ("engines.main.client = 'sasl.password=hunter2'", "engines.main.client = ***"),
        ("tracing = 'authorization=hunter2'", "tracing = ***"),
        ("routes = ['amqp://ann:hunter2@host']", "routes[0] = "),
        ("listeners.http = 'https://ann:hunter2@host'", "ann:***@host"),
        ("protocols.pusher = 'hunter2'", r#"protocols.pusher = "***""#),
        ("protocols.pusher.apps = ['hunter2']", "apps[0]: invalid type"),
        ("protocols.pusher.apps = [{ id = 'a', key = 'b', signing = 'hunter2' }]", "unknown field `signing`"),
        ("protocols.pushr.apps = ['hunter2']", "unknown protocol"),
        // Other values are still named.
        ("auth.allow_anonymous = 'yes'", r#"auth.allow_anonymous = "yes""#),
        ("vhosts = 'shop'", r#"vhosts = "shop""#),
    ] {
        expect(file, check(file, &[], &[]), expected);
    }
    for (name, value) in [
        ("FRAMEGATE_AUTH__JWT__KEYS", "hunter2"),
        ("FRAMEGATE_AUTH__JWT__KEYS", "['hunter2']"),
        ("FRAMEGATE_AUTH__USERS", "[{ name = 'ann', password = hunter2 }]"),
        ("FRAMEGATE_AUTH__TOKENS__0__TOKEN", "hunter2"),
        ("FRAMEGATE_ROUTES", "[{ from = 'queue:q', to_url = 'amqp://ann:hunter2@host'"),
    ] {
        expect(name, check("", &[(name, value)], &[]), name);
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_value_that_cannot_be_meant_is_refused() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let secret_file = |name: &str, content: &str| {
        std::fs::write(dir.path().join(name), content).expect("a file");
        format!("password_file = {:?}", dir.path().join(name))
    };
    let certificate = tls_setting(&Authority::new(dir.path(), "ours").certify("valid"), None);
    let user = |settings: &str| {
        format!("auth.users = [{{ name = 'ann', permissions = [{{ read = '.*' }}], {settings} }}]")
    };
    for (file, expected) in [
        (user("password = '${HUNTER}'"), "auth.users[0].password = ***: variables are not expanded"),
        (user("password = '${HUNTER:-x}'"), "password_file"),
        (user("password = '$HUNTER'"), "variables are not expanded"),
        (user("password = '$(HUNTER)'"), "variables are not expanded"),
        (user("password = '***'"), "how --check hides a secret"),
        (user("password = '$ecret${'"), ""),
        (user(&secret_file("literal", "${HUNTER}\n")), ""),
        (user(&secret_file("padded", "HUNTER \n")), "white space"),
        ("auth.tokens = [{ name = 'a', token = '${HUNTER}' }]".to_owned(), "auth.tokens[0].token = ***"),
        ("protocols.eventmesh.signature_secret = '${HUNTER}'".to_owned(), "variables are not expanded"),
        ("storage.jetstream.servers = ['nats://a:${HUNTER}@n']".to_owned(), "variables are not expanded"),
        ("data_dir = '$HOME/fg'".to_owned(), "variables are not expanded"),
        ("data_dir = '~/fg'".to_owned(), "~ is not expanded"),
        ("data_dir = './~/fg'".to_owned(), ""),
        (user("password = 'p', tags = ['admin']"), "did you mean \"administrator\"?"),
        (user("password = 'p', tags = ['billing']"), ""),
        ("routes = [{ from = 'topic:tele/+', to = 'queue:q' }]".to_owned(), "'tele.*'"),
        ("routes = [{ from = 'topic:tele*', to = 'queue:q' }]".to_owned(), "not a whole word"),
        ("routes = [{ from = 'topic:hosts.10/0/0/1.#', to = 'queue:q' }]".to_owned(), ""),
        ("auth.anonymous_read = ['tele/#']".to_owned(), "'tele.#'"),
        ("storage = []".to_owned(), "storage = []: invalid type: array, expected a table"),
        ("log = ['warn']".to_owned(), "expected a table"),
        ("listeners.http = []".to_owned(), "expected a table"),
        ("protocols.cloudevents = []".to_owned(), "expected a table"),
        (
            "auth.users = [{ name = 'a', permissions = [['/']] }]".to_owned(),
            "auth.users[0].permissions[0] = ",
        ),
        ("routes = []".to_owned(), ""),
        ("listeners.mqtt.addr = '127.0.0.1:8080'".to_owned(), "both use port 8080"),
        (user("password = 'p'") + "\nlisteners.mqtt-ws.addr = '0.0.0.0:8080'", "both use port 8080"),
        ("listeners.mqtt.addr = '[::1]:8080'".to_owned(), ""),
        (format!("listeners.mqtts.tls = {certificate}"), "listeners.mqtts.addr = (unset)"),
        (format!("listeners.mqtts = {{ addr = 'off', tls = {certificate} }}"), ""),
    ] {
        let error = check(&file, &[], &[]).err().unwrap_or_default();
        assert_eq!(error.is_empty(), expected.is_empty(), "{file}: {error}");
        assert!(error.contains(expected) && !error.contains("HUNTER"), "{file}: {error}");
    }
}

#[test]
fn likely_mistakes_are_accepted_with_one_warning() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let valid = authority.certify("valid");
    let expired = authority.certify("expired");
    expired.expire();
    let tls = |listener: &str, files| format!("listeners.{listener}.tls = {}", tls_setting(files, None));
    let user =
        |settings: &str| format!("auth.users = [{{ name = 'ann', tags = ['management'], {settings} }}]");
    for (file, warning) in [
        (user("password = 'p', permissions = [{ read = 'orders.#' }]"), r"'^orders\..*$'"),
        (user("password = 'p', topic_permissions = [{ write = 'tele/#' }]"), r"'^tele\..*$'"),
        (tls("http", &expired), "expired at 2020-12-31T23:59:59Z"),
        (tls("http", &valid), ""),
    ] {
        std::fs::write(dir.path().join("framegate.toml"), &file).expect("the configuration");
        let (code, _, stderr) = run(&["--check", "--config", "framegate.toml"], &[], dir.path());
        assert_eq!((code, stderr.lines().count()), (Some(0), warning.lines().count()), "{file}: {stderr}");
        assert!(stderr.contains(warning), "{file}: {stderr}");
    }
}

#[test]
fn importing_a_mosquitto_file_without_a_listener_warns_that_the_server_is_local() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (listener, is_local) in [("", true), ("listener 1883\n", false)] {
        std::fs::write(dir.path().join("m.conf"), format!("{listener}allow_anonymous true\n"))
            .expect("a file");
        let (code, _, errors) = run(&["import", "mosquitto", "m.conf"], &[], dir.path());
        let warns = errors.contains("only local clients can connect") && errors.contains("0.0.0.0:1883");
        assert_eq!((code, warns), (Some(0), is_local), "{errors}");
    }
}
