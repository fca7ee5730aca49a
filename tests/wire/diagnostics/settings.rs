//! Operator diagnostics: misspelt settings, the default file, and masking of secrets.

use harness::gateway::run;
use harness::{Gateway, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

fn check_config(config: &str, env: &[(&str, &str)]) -> (Option<i32>, String, String) {
    let dir = tempfile::tempdir().expect("directory");
    std::fs::write(dir.path().join("f.toml"), config).expect("write");
    run(&["--check", "--config", "f.toml"], env, dir.path())
}

#[test]
fn secrets_are_masked_in_the_effective_configuration_and_in_errors() {
    for (config, expected) in [
        ("[protocols.eventmesh]\nsignature_secret = '987654'", 0),
        ("[protocols.eventmesh]\nsignature_secret = 987654", 2),
        ("[protocols.eventmesh]\nsignature_secret = '987654'\nunknown = 1", 2),
        ("[[auth.users]]\nname = 'a'\npassword = 987654", 2),
        ("[[auth.users]]\nname = 'a'\npasword = '987654'", 2),
        ("[[auth.users]]\nname = 'a'\npassword = ['987654']", 2),
        ("[[auth.user]]\npassword = '987654'", 2),
        ("[auth]\ntokens = ['987654']", 2),
    ] {
        let (code, out, err) = check_config(config, &[]);
        assert_eq!(code, Some(expected), "{config}: {err}");
        assert!(!out.contains("987654") && !err.contains("987654"), "{config}: {out}{err}");
    }
}

#[test]
fn a_variable_that_resembles_a_key_stops_the_start() {
    for (variable, hint) in [
        ("FRAMEGATE_AUTH_REQUIRE_LOGIN", "did you mean FRAMEGATE_AUTH__REQUIRE_LOGIN?"),
        ("FRAMEGATE_REQUIRE_LOGIN", "did you mean FRAMEGATE_AUTH__REQUIRE_LOGIN?"),
        ("FRAMEGATE_ALLOWED_ORIGINS", "did you mean FRAMEGATE_HTTP__ALLOWED_ORIGINS?"),
        ("FRAMEGATE_AUTH_JWT_KEYS", "two underscores"),
        ("FRAMEGATE_CLUSTER_SECRET", "FRAMEGATE_CLUSTER__"),
        ("FRAMEGATE_DATADIR", "did you mean FRAMEGATE_DATA_DIR?"),
        ("FRAMEGATE_LOG_LEVEL", "did you mean FRAMEGATE_LOG__LEVEL?"),
        ("FRAMEGATE_CONFGI", "did you mean FRAMEGATE_CONFIG?"),
        ("FRAMEGATE_LISTENERS_HTTP_ADDR", "two underscores"),
    ] {
        let (code, _, err) = check_config("", &[(variable, "hunter2")]);
        assert!(code == Some(2) && err.contains(variable) && err.contains(hint), "{err}");
        assert!(!err.contains("hunter2"), "{err}");
    }
    let others =
        "URL TOKEN USER PASSWORD VHOST REMOTE_PASSWORD HOST PORT SERVICE_HOST BIN HTTP AMQP TLS LISTEN";
    let others: Vec<_> = others.split(' ').map(|name| format!("FRAMEGATE_{name}")).collect();
    let (code, _, err) = check_config("", &Vec::from_iter(others.iter().map(|name| (name.as_str(), "x"))));
    assert_eq!((code, err.as_str()), (Some(0), ""));
}

#[test]
fn the_file_in_the_working_directory_applies_unless_another_is_named() {
    const NOTICE: &str = "using the configuration in ./framegate.toml";
    let dir = tempfile::tempdir().expect("directory");
    let file = dir.path().join("framegate.toml");
    std::fs::write(dir.path().join("other.toml"), "").expect("write");
    let jwt = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\n\
               keys = [{ algorithm = 'HS256', secret = 'a-secret-that-has-at-least-32-bytes' }]";
    std::fs::write(&file, jwt).expect("write");
    let check = |args: &[&str], env: &[(&str, &str)]| {
        let (code, out, err) = run(&[&["--check"], args].concat(), env, dir.path());
        (code, out.contains("[auth.jwt]"), err.contains(NOTICE))
    };
    assert_eq!(check(&[], &[]), (Some(0), true, true));
    assert_eq!(check(&["--config", "other.toml"], &[]), (Some(0), false, false));
    assert_eq!(check(&[], &[("FRAMEGATE_CONFIG", "other.toml")]), (Some(0), false, false));
    let (code, _, err) =
        run(&["jwt", "sign", "--subject", "ann", "--scope", "read:topic:t"], &[], dir.path());
    assert!(code == Some(0) && err.contains(NOTICE), "{err}");

    // The server starts with the file, and then stops because it cannot report its ports.
    let mut args = vec!["--ports-file=missing/ports".to_owned()];
    let listeners = ["http", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"];
    args.extend(listeners.map(|name| format!("--listen={name}=127.0.0.1:0")));
    let (_, _, log) = run(&Vec::from_iter(args.iter().map(String::as_str)), &[], dir.path());
    assert!(log.lines().any(|line| line.contains("INFO") && line.contains(NOTICE)), "{log}");

    std::fs::remove_file(&file).expect("remove");
    std::os::unix::fs::symlink("missing.toml", &file).expect("link");
    assert_eq!(check(&[], &[]), (Some(2), false, true));
}

#[test]
fn the_server_logs_sighup_and_keeps_serving() {
    let mut gateway = Gateway::start();
    kill(Pid::from_raw(gateway.pid().cast_signed()), Signal::SIGHUP).expect("send");
    wait_until("the log line", || gateway.log().contains("SIGHUP").then_some(()));
    assert_eq!(gateway.http().fetch("/readyz").status, 200);
    gateway.terminate();
    assert!(gateway.wait().success());
}
