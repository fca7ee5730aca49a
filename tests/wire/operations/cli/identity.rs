//! Logging in, and managing users, tokens, vhosts and permissions.

use harness::{Gateway, Options};
use serde_json::json;

use super::{Cli, column};

const ADMIN: &str = r#"
[[auth.users]]
name = "admin"
password = "s3cret"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
"#;

#[test]
fn the_password_comes_from_the_environment_a_file_or_standard_input() {
    let gateway = Gateway::start_with(Options::default().config(ADMIN));
    let cli = Cli::new(&gateway);
    let file = gateway.home().join("password");
    std::fs::write(&file, "\u{feff}s3cret\r\n").expect("the password file");
    cli.login("admin", "s3cret").prints("whoami", "name admin");
    cli.env("FRAMEGATE_TOKEN", "other")
        .ok(&format!("whoami --user admin --password-file {}", file.display()));
    cli.stdin("s3cret\ndata").ok("pub t - --user admin --password-file -");
    assert_eq!(cli.login("admin", "s3cret").json("sub t --from earliest --count 1")["data"], "data");

    cli.fails("queues", 1, "pass --user or --token");
    cli.fails("queues --user admin", 2, "FRAMEGATE_PASSWORD");
    cli.fails("users --user admin list --token t", 2, "cannot be used with");
    for (line, code) in [("queues --user admin", 1), ("queues --user admin:hunter2", 2)] {
        let (actual, stdout, stderr) = cli.env("FRAMEGATE_PASSWORD", "hunter2").run(line);
        assert!(actual == Some(code) && !format!("{stdout}{stderr}").contains("hunter2"), "{stderr}");
    }
}

#[test]
fn a_command_warns_of_a_secret_file_with_stray_text() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    let file = tempfile::NamedTempFile::new().expect("temporary file");
    let path = file.path().display();
    for (text, warning) in [(" \n", "white space"), ("\nsecond\n", "several lines"), ("\r\n\r\n", "")] {
        std::fs::write(file.path(), format!("{SECRET}{text}")).expect("the secret");
        let password = format!("{SECRET}{}", text.lines().next().expect("a line"));
        let config =
            format!("auth.users = [{{ name = 'ann', password = '{password}', tags = ['monitoring'] }}]");
        let gateway = Gateway::start_with(Options::default().config(&config));
        let cli = Cli::new(&gateway);
        for line in [
            format!("whoami --user ann --password-file {path}"),
            format!("jwt sign --subject ann --issuer i --audience a --secret-file {path}"),
        ] {
            let (code, _, stderr) = cli.run(&line);
            assert!(code == Some(0) && stderr.contains(warning), "{line}: {stderr}");
            assert_eq!(stderr.is_empty(), warning.is_empty(), "{line}: {stderr}");
        }
    }
}

#[test]
fn a_missing_secret_file_is_reported_as_relative_to_the_working_directory() {
    let gateway = Gateway::start();
    let file = gateway.home().join("sign.toml");
    let config = r#"auth.jwt = { issuer = "i", audience = "a", keys = [{ algorithm = "HS256", secret_file = "no/secret" }] }"#;
    std::fs::write(&file, config).expect("the configuration");
    let line = format!("jwt sign --subject ann --config {}", file.display());
    Cli::new(&gateway).fails(&line, 2, "relative to the working directory");
}

#[test]
fn a_stored_user_has_the_permissions_that_were_set() {
    let gateway = Gateway::start_with(Options::default().config(ADMIN));
    let admin = Cli::new(&gateway).login("admin", "s3cret");
    admin.ok("vhosts add shop --description Orders");
    admin.prints("vhosts", "shop 0 stored Orders");
    admin.stdin("first\n").ok("users add app --tag Monitoring");
    admin.stdin("other\n").fails("users add app", 1, "already exists");
    admin.stdin("other\n").fails("users set-password ap", 1, "404");
    admin.fails("users add empty", 2, "expected 1 to 4096 bytes");
    admin.stdin("second\n").ok("users set-password app");
    admin.prints("users", "app monitoring true stored");
    admin.ok("users set-tags app");
    assert_eq!(admin.json("users set-max-connections app 5")["connections_max"], 5);
    admin.fails("permissions set app", 2, "--all");
    admin.prints(
        "permissions set app --vhost shop --configure orders --write orders",
        "app shop ^orders$ ^orders$ \"\"",
    );
    assert_eq!(admin.json("permissions list app --vhost /")["permissions"], json!([]));
    admin.ok("topic-permissions set app amq.topic --vhost shop --write eu --read eu");
    admin.prints("topic-permissions", "app shop amq.topic ^eu$ ^eu$");
    admin.ok("topic-permissions clear app amq.topic --vhost shop");

    let app = admin.login("app", "second").env("FRAMEGATE_VHOST", "shop");
    app.ok("pub orders 1");
    app.fails("pub payroll.orders 1", 1, "403");
    admin.ok("permissions clear app --vhost shop");
    app.fails("pub orders 1", 1, "403");
    admin.ok("users delete app");
    admin.ok("vhosts delete shop");
    assert_eq!(column(&admin.json("users")["users"], "name"), ["admin"]);
    assert_eq!(column(&admin.json("vhosts")["vhosts"], "name"), ["/"]);
}

#[test]
fn topic_rules_are_shown_and_a_new_user_without_access_gets_a_warning() {
    let config = format!(
        "[auth]\ntopic_rules = ['read time']\n{ADMIN}\n\
         [[auth.users]]\nname = 'display'\npassword = 'secret'\ntopic_rules = ['read tele.#']\n"
    );
    let gateway = Gateway::start_with(Options::default().config(&config));
    let admin = Cli::new(&gateway).login("admin", "s3cret");
    admin.prints("users show display", "topic rules read tele.#,read time");
    admin.prints("permissions", "display read tele.#,read time");
    assert!(!admin.ok("permissions list admin").contains("topic rules"));
    admin.fails("users add plug --no-password", 0, "framegate users set-topic-rules");
}

#[test]
fn the_first_administrator_is_added_with_one_command() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.stdin("s3cret").ok("users add admin --tag administrator --all --vhost *");
    cli.fails("queues", 1, "401");
    cli.login("admin", "s3cret").ok("declare queue q");
}

#[test]
fn a_token_keeps_its_secret_when_its_scopes_change() {
    let gateway = Gateway::start_with(Options::default().config(ADMIN));
    let admin = Cli::new(&gateway).login("admin", "s3cret");
    let secret = admin.ok("tokens create ci --scope write:topic:builds");
    let holder = Cli::new(&gateway).env("FRAMEGATE_TOKEN", secret.trim());
    holder.ok("pub builds 1");
    admin.ok("tokens set-scopes ci write:topic:releases");
    holder.fails("pub builds 1", 1, "403");
    holder.ok("pub releases 1");

    admin.fails("tokens set-scopes ci send:topic:builds", 1, "send:topic:builds");
    admin.fails("tokens set-scopes missing write:topic:builds", 1, "missing");
    admin.ok("tokens create old --all");
    admin.fails("tokens set-scopes old write:topic:builds", 1, "cannot be combined");
    holder.ok("pub releases 1");
}

#[test]
fn a_token_works_until_it_is_deleted() {
    let gateway = Gateway::start_with(Options::default().config(ADMIN));
    let admin = Cli::new(&gateway).login("admin", "s3cret");
    admin.fails("tokens create idle", 2, "grant nothing");
    let secret = admin.ok("tokens create ci --all --expires 30d");
    admin.fails("tokens create ci --all", 1, "tokens rotate");
    for help in ["tokens delete --help", "users delete --help"] {
        assert!(admin.ok(help).contains("MQTT sessions"), "{help}");
    }
    let holder = Cli::new(&gateway).env("FRAMEGATE_TOKEN", secret.trim());
    holder.ok("pub builds 1");
    holder.fails("queues", 1, "403");
    let list = admin.json("tokens");
    assert!(
        list["tokens"][0]["expires_at_ms"].is_u64() && !list.to_string().contains(secret.trim()),
        "{list}"
    );
    let secret = admin.ok("tokens rotate ci");
    holder.fails("pub builds 1", 1, "401");
    let holder = Cli::new(&gateway).env("FRAMEGATE_TOKEN", secret.trim());
    holder.ok("pub builds 1");
    assert_eq!(admin.json("tokens"), list);
    admin.ok("tokens delete ci");
    holder.fails("pub builds 1", 1, "401");

    let secret = admin.ok("tokens create prometheus --tag monitoring --vhost *");
    let monitor = Cli::new(&gateway).env("FRAMEGATE_TOKEN", secret.trim());
    monitor.ok("queues");
    monitor.fails("pub builds 1", 1, "403");
}

#[test]
fn a_printed_hash_logs_its_user_in() {
    let hash = Cli { env: Vec::new(), stdin: b"pass word\n".to_vec() }.ok("hash-password");
    let config = ADMIN.replace("password = \"s3cret\"", &format!("password_hash = {:?}", hash.trim()));
    let gateway = Gateway::start_with(Options::default().config(&config));
    Cli::new(&gateway).login("admin", "pass word").prints("whoami", "tags administrator");
}

#[test]
fn a_misleading_pattern_is_stored_with_a_warning() {
    let gateway = Gateway::start_with(Options::default().config("auth.allow_anonymous = true"));
    let cli = Cli::new(&gateway);
    for (line, intended) in [
        ("users add ann --no-password --write orders.#", r"'^orders\..*$'"),
        ("tokens add app --read orders.*", r"'^orders\.[^.]+$'"),
        ("permissions add ann --configure orders.#", r"'^orders\..*$'"),
        ("topic-permissions add ann amq.topic --write tele/# --read .*", r"'^tele\..*$'"),
        ("retained list tele/#", "'tele.#'"),
        ("retained add tele/plug ON", "'tele.plug'"),
        ("topics add tele/plug", "'tele.plug'"),
        ("routes add topic:tele/+ queue:q", "'tele.*'"),
        ("bindings add amq.topic q stat/+", "'stat.*'"),
    ] {
        cli.fails(line, 0, intended);
    }
    cli.prints("permissions show ann", "ann / ^orders.#$");
}
