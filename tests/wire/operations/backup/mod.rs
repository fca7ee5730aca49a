//! `framegate backup` and `framegate restore` on the journal.

mod load;

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::bunqueue::Bunqueue;
use harness::gateway::{binary, run};
use harness::sharding::TWO_SHARDS;
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};

use self::load::{back_up, check_backups_under_load, connect, drain, put, restore_into};

fn files_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory");
    entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect()
}

/// Runs a command that must fail with `code` and mention `cause`.
fn assert_refused(home: &Path, args: &[&str], code: i32, cause: &str) {
    let (exit, _, error) = run(args, &[], home);
    assert!(exit == Some(code) && error.contains(cause), "{args:?}: {exit:?} {error}");
}

/// Starts a server with one message on each of two shards, and backs it up.
fn two_shards() -> Gateway {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    for vhost in ["/", "billing"] {
        let mut client = connect(&gateway, vhost);
        client.declare("q");
        put(&mut client, "q", vhost.as_bytes());
    }
    back_up(&gateway);
    gateway
}

#[test]
fn twenty_backups_under_load_restore_every_confirmed_message() {
    let config = "[storage]\nsegment_bytes = 65536\n[limits]\nsnapshot_every_ms = 50\n";
    let source = Gateway::start_with(Options::default().config(config));
    check_backups_under_load(&source, "/", "", 20);
}

#[test]
fn a_backup_restores_all_shards_with_jobs_and_reports_lost_events() {
    let gateway = two_shards();
    let publish = |gateway: &Gateway| {
        let response = gateway.http().publish_bytes("t", b"x");
        response.json()["cursor"].as_str().expect("a cursor").to_owned()
    };
    Bunqueue::connect(&gateway.address("billing-jobs"))
        .ok("PUSH", [("queue", "jobs".into()), ("data", "invoice".into())]);
    let kept = publish(&gateway);
    back_up(&gateway);
    let lost = publish(&gateway);
    assert_eq!(gateway.admin().fetch("/shards/2/backup").status, 404);
    let file = gateway.home().join("backup.fgb");
    assert_eq!(fs::metadata(&file).expect("a file").permissions().mode() & 0o077, 0);

    let gateway = restore_into(gateway, &file);
    for vhost in ["/", "billing"] {
        assert_eq!(drain(&gateway, vhost, "q"), [vhost.as_bytes()]);
    }
    assert!(String::from_utf8_lossy(&drain(&gateway, "billing", "jobs")[0]).contains("invoice"));
    for _ in 0..8 {
        publish(&gateway);
    }
    let is_exact = |cursor: &str| {
        let stream = Sse::open(&gateway.address("http"), "topic=t", &[("Last-Event-ID", cursor)]);
        stream.header("x-framegate-resume").expect("a resume header") == "exact"
    };
    assert!(is_exact(&kept) && !is_exact(&lost));
}

#[test]
fn a_damaged_backup_or_a_used_directory_is_refused_and_nothing_is_left() {
    let gateway = two_shards();
    let home = gateway.home();
    let intact = fs::read(home.join("backup.fgb")).expect("a backup");
    let first_shard = gateway.admin().fetch("/shards/0/backup").body;
    let mut flipped = intact.clone();
    flipped[intact.len() - 30] ^= 1;
    fs::create_dir(home.join("empty")).expect("a directory");
    for (bytes, cause) in [
        (flipped, "checksum mismatch"),
        (intact[..intact.len() - 1].to_vec(), "truncated"),
        (first_shard.clone(), "truncated"),
        (first_shard.repeat(2), "expected shard 1 of 2"),
        ([&intact[..], b"x"].concat(), "after the last shard"),
        (b"some other file".to_vec(), "not a framegate backup"),
    ] {
        fs::write(home.join("bad.fgb"), bytes).expect("write failed");
        for target in ["new", "empty"] {
            assert_refused(home, &["restore", "bad.fgb", "--data-dir", target], 1, cause);
        }
        assert!(!home.join("new").exists() && files_in(&home.join("empty")).is_empty(), "{cause}");
    }
    assert_refused(home, &["restore", "backup.fgb", "--data-dir", "data"], 2, "not empty");
    assert_eq!(drain(&gateway, "/", "q"), [b"/"]);
}

#[test]
fn a_backup_to_standard_output_is_restored_from_standard_input() {
    let mut gateway = two_shards();
    let home = gateway.home().to_owned();
    let url = gateway.address("http");
    let backup = Command::new(binary())
        .args(["backup", "-", "--url", &url])
        .current_dir(&home)
        .output()
        .expect("backup starts");
    let summary = String::from_utf8_lossy(&backup.stderr);
    assert!(backup.status.success() && summary.contains("shard 1: saved and verified"), "{summary}");
    assert!(!home.join("-").exists());

    gateway.kill();
    fs::remove_dir_all(home.join("data")).expect("removal failed");
    fs::write(home.join("piped.fgb"), &backup.stdout).expect("write failed");
    let restore = Command::new(binary())
        .args(["restore", "-", "--data-dir", "data"])
        .current_dir(&home)
        .stdin(fs::File::open(home.join("piped.fgb")).expect("a backup"))
        .output()
        .expect("restore starts");
    assert!(restore.status.success(), "{restore:?}");
    assert!(
        String::from_utf8_lossy(&restore.stdout).contains("--data-dir data --config FILE"),
        "{restore:?}"
    );
    let gateway = gateway.kill_and_restart();
    for vhost in ["/", "billing"] {
        assert_eq!(drain(&gateway, vhost, "q"), [vhost.as_bytes()]);
    }
}

#[test]
fn no_server_starts_on_a_restore_that_was_killed() {
    let gateway = two_shards();
    let home = gateway.home();
    let mut restore = Command::new(binary())
        .args(["restore", "/dev/stdin", "--data-dir", "partial"])
        .current_dir(home)
        .stdin(Stdio::piped())
        .spawn()
        .expect("restore starts");
    let backup = fs::read(home.join("backup.fgb")).expect("a backup");
    restore.stdin.as_mut().expect("a pipe").write_all(&backup[..backup.len() - 1]).expect("write failed");
    wait_until("the second shard", || home.join("partial/shard-1").exists().then_some(()));
    restore.kill().and_then(|()| restore.wait()).expect("kill failed");

    let mut gateway = gateway;
    gateway.kill();
    let listeners = gateway.listeners().keys().map(|name| format!("--listen={name}=127.0.0.1:0"));
    let listeners: Vec<_> = listeners.collect();
    let mut serve = vec!["--config", "framegate.toml", "--data-dir", "partial"];
    serve.extend(listeners.iter().map(String::as_str));
    assert_refused(gateway.home(), &serve, 2, "unfinished");
}

#[test]
fn a_failed_backup_keeps_the_previous_file() {
    let token = |name: &str| {
        let permissions = "[{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]";
        format!(
            "[[auth.tokens]]\nname = '{name}'\ntoken = '{name}'\ntags = ['{name}']\n\
             permissions = {permissions}\n"
        )
    };
    let gateway =
        Gateway::start_with(Options::default().config(&(token("administrator") + &token("monitoring"))));
    let home = gateway.home();
    let url = gateway.address("http");
    fs::create_dir(home.join("out")).expect("a directory");
    let command = |file, token| ["backup", file, "--url", &url, "--token", token, "--json"];
    let (code, output, error) = run(&command("out/b", "administrator"), &[], home);
    assert_eq!(code, Some(0), "{error}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&output).expect("JSON")["shards"][0]["messages"], 0);
    let previous = fs::read(home.join("out/b")).expect("a backup");

    assert_refused(home, &command("out/b", "monitoring"), 1, "administrator");
    assert_eq!(files_in(&home.join("out")), ["b"]);
    assert_eq!(fs::read(home.join("out/b")).expect("a backup"), previous);
    assert_refused(home, &command("framegate.toml", "administrator"), 2, "is not a backup");
    assert_refused(home, &command("out", "administrator"), 2, "not a regular file");
}
