//! A released data directory or backup opens with all its content.

use std::fs;
use std::path::Path;

use harness::gateway::run;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::client::Client;
use super::data::{assert_content, expand, unpack, with_directory};
use super::recordings::{Release, SINCE_0_1_1};

/// Starts a server on a data directory that `create` makes.
pub(super) fn open_directory(options: Options, create: impl FnOnce(&Path)) -> Gateway {
    with_directory(options, create).kill_and_restart()
}

test_each_release!(
    released_data_opens_with_all_its_content,
    released_data_survives_a_new_snapshot_and_a_restart
);

fn released_data_opens_with_all_its_content(release: Release) {
    assert_content(release, &open_directory(release.options(), |data| unpack(release, data)));
}

fn released_data_survives_a_new_snapshot_and_a_restart(release: Release) {
    let options = release.options().env("FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS", "1000");
    let gateway = open_directory(options, |data| unpack(release, data));
    // A second shard holds the vhost `tenant`.
    for vhost in ["%2F", "tenant"] {
        let request = format!("POST /v1/topics/filler/events?vhost={vhost}");
        Client::connect(&gateway).call("http", &request, &json!({}));
    }
    wait_until("a snapshot of each shard", || {
        let page = gateway.http().fetch("/metrics").text();
        let counts: Vec<_> =
            page.lines().filter(|line| line.starts_with("framegate_snapshots_total")).collect();
        (!counts.is_empty() && counts.iter().all(|line| !line.ends_with(" 0"))).then_some(())
    });
    assert_content(release, &gateway.kill_and_restart_with(release.options()));
}

#[test]
fn released_backup_is_restored_with_all_its_content() {
    SINCE_0_1_1.into_iter().for_each(assert_backup_is_restored);
}

fn assert_backup_is_restored(release: Release) {
    let gateway = open_directory(release.options(), |data| {
        let home = data.parent().expect("the server's home");
        let packed = fs::read(release.path("backup.fgb.sparse")).expect("fixture");
        fs::write(home.join("backup.fgb"), expand(&packed)).expect("backup file");
        let (code, _, stderr) = run(&["restore", "backup.fgb", "--data-dir", "data"], &[], home);
        assert_eq!(code, Some(0), "{stderr}");
    });
    assert_content(release, &gateway);
}

#[test]
fn released_users_keep_anonymous_clients_out() {
    SINCE_0_1_1.into_iter().for_each(assert_login_is_required);
}

fn assert_login_is_required(release: Release) {
    let config = release.recording("server.toml");
    let (without_credentials, _) = config.split_once("[auth]").expect("an auth section");
    let gateway =
        open_directory(Options::default().config(without_credentials), |data| unpack(release, data));
    assert_eq!(gateway.admin().fetch("/whoami").status, 401);
}
