//! Operator diagnostics: warnings about misspelt settings, and masking of secrets.

use harness::gateway::run;
use harness::{Gateway, Options, wait_until};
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
fn a_misspelt_variable_or_tag_is_accepted_with_a_warning() {
    for (variable, hint) in [
        ("FRAMEGATE_DATADIR", "did you mean FRAMEGATE_DATA_DIR?"),
        ("FRAMEGATE_LOG_LEVEL", "did you mean FRAMEGATE_LOG__LEVEL?"),
        ("FRAMEGATE_CONFGI", "did you mean FRAMEGATE_CONFIG?"),
        ("FRAMEGATE_LISTENERS_HTTP_ADDR", "two underscores"),
    ] {
        let (code, _, err) = check_config("", &[(variable, "x")]);
        assert!(code == Some(0) && err.contains(variable) && err.contains(hint), "{err}");
    }
    assert_eq!(check_config("", &[("FRAMEGATE_PORT", "1"), ("FRAMEGATE_URL", "x")]).2, "");
    let config = "[[auth.users]]\nname = 'ann'\npassword = 'p'\ntags = ['admin']\n";
    let warning = r#"tag "admin" of "ann" grants nothing"#;
    assert!(check_config(config, &[]).2.contains(warning));
    assert!(Gateway::start_with(Options::default().config(config)).log().contains(warning));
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
