//! A missing journal is never taken for a first start.

mod sessions;
mod shop;

use std::fs;
use std::path::{Path, PathBuf};

use harness::gateway::run;
use harness::{Gateway, Options};

use self::shop::{
    SHOP, add_vhost, assert_lost, assert_order, check_recreation_of_shard_0, expect_exit, stop, stopped_shop,
};
use crate::releases::data;
use crate::releases::recordings::{V0_1_0, V0_1_1};

const MISSING: &str = "is missing or empty";

fn config(text: &str) -> Options {
    Options::default().config(text)
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.is_file())
}

/// Deletes the journal in `dir`, but neither the record nor other shards.
fn remove_journal(dir: &Path) {
    files(dir)
        .filter(|path| !path.ends_with("SHARDS"))
        .for_each(|path| fs::remove_file(path).expect("removal"));
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for path in files(from) {
        fs::copy(&path, to.join(path.file_name().expect("a name"))).expect("a copy");
    }
}

#[test]
fn a_missing_or_emptied_shard_is_refused_until_it_is_back() {
    let gateway = stopped_shop(config(SHOP));
    let shard = gateway.home().join("data/shard-1");
    let saved = gateway.home().join("saved");
    fs::rename(&shard, &saved).expect("a rename");
    assert_lost(&gateway, 1, MISSING);
    assert!(!shard.exists());
    assert_eq!(run(&["inspect", "data"], &[], gateway.home()).0, Some(70));
    fs::create_dir(&shard).expect("a directory");
    assert_lost(&gateway, 1, MISSING);
    // Without the record, shard 0 still has a vhost that no shard lists.
    fs::remove_file(gateway.home().join("data/SHARDS")).expect("removal");
    assert_lost(&gateway, 1, MISSING);
    fs::rename(&saved, &shard).expect("a rename");
    assert_order(&gateway.kill_and_restart());
}

#[test]
fn a_recreated_shard_0_leaves_the_other_shards_intact() {
    let gateway = stopped_shop(config(SHOP));
    remove_journal(&gateway.home().join("data"));
    assert_lost(&gateway, 0, MISSING);
    fs::remove_file(gateway.home().join("data/SHARDS")).expect("removal");
    assert_lost(&gateway, 0, MISSING);
    check_recreation_of_shard_0(gateway);
}

#[test]
fn an_older_copy_of_shard_0_leaves_the_other_shards_intact() {
    let mut gateway = Gateway::start_with(config(SHOP));
    stop(&mut gateway);
    let older = gateway.home().join("older");
    copy_files(&gateway.home().join("data"), &older);
    let mut gateway = gateway.kill_and_restart();
    add_vhost(&gateway, "shop");
    harness::sharding::log_in(&gateway, "shop").declare("q");
    stop(&mut gateway);

    remove_journal(&gateway.home().join("data"));
    copy_files(&older, &gateway.home().join("data"));
    let gateway = gateway.kill_and_restart();
    for vhost in ["b", "c", "shop"] {
        add_vhost(&gateway, vhost);
    }
    assert_eq!(gateway.admin().fetch("/queues/q?vhost=shop").status, 200);
}

#[test]
fn a_replaced_shard_is_refused_until_it_is_accepted() {
    let gateway = stopped_shop(config(SHOP));
    let other = stopped_shop(config(SHOP));
    let shard = gateway.home().join("data/shard-1");
    remove_journal(&shard);
    copy_files(&other.home().join("data/shard-1"), &shard);
    assert_lost(&gateway, 1, "holds another log");
    assert!(expect_exit(&gateway, &["recreate-shard", "1"], 2).contains("--keep-replacement"));
    expect_exit(&gateway, &["recreate-shard", "1", "--keep-replacement"], 0);
    assert_order(&gateway.kill_and_restart());
}

#[test]
fn shards_can_be_added_and_removed_but_fewer_shards_hide_no_loss() {
    let mut gateway = Gateway::start().kill_and_restart_with(config("shards = 3"));
    stop(&mut gateway);
    let data = gateway.home().join("data");
    fs::remove_dir_all(data.join("shard-2")).expect("removal");
    fs::write(gateway.home().join("framegate.toml"), "shards = 1").expect("a configuration");
    assert_lost(&gateway, 2, MISSING);
    assert!(expect_exit(&gateway, &["recreate-shard", "3"], 2).contains("has existed"));
    expect_exit(&gateway, &["recreate-shard", "2"], 0);

    let mut gateway = gateway.kill_and_restart_with(config("shards = 1"));
    stop(&mut gateway);
    for shard in ["shard-1", "shard-2"] {
        fs::remove_dir_all(data.join(shard)).expect("removal");
    }
    let gateway = gateway.kill_and_restart_with(config("shards = 2"));
    assert_eq!(gateway.http().fetch("/clusterz").json()["shards"][1]["epoch"], 1);
}

#[test]
fn a_repair_and_a_restore_remember_the_shards() {
    let mut gateway = stopped_shop(config(SHOP)).kill_and_restart();
    let home = gateway.home().to_owned();
    let succeed = |args: &[&str]| {
        let (code, _, error) = run(args, &[], &home);
        assert_eq!(code, Some(0), "{args:?}: {error}");
    };
    succeed(&["backup", "backup.fgb", "--url", &gateway.address("http")]);
    stop(&mut gateway);
    fs::rename(home.join("data"), home.join("damaged")).expect("a rename");
    succeed(&["restore", "backup.fgb", "--data-dir", "data"]);
    assert_eq!(fs::read(home.join("data/SHARDS")).ok(), fs::read(home.join("damaged/SHARDS")).ok());

    fs::remove_dir_all(home.join("data")).expect("removal");
    succeed(&["repair", "damaged", "data"]);
    assert_lost(&gateway, 1, MISSING);
    succeed(&["repair", "damaged/shard-1", "data/shard-1"]);
    assert_order(&gateway.kill_and_restart());
}

#[test]
fn released_data_is_adopted_and_protected_from_then_on() {
    for (release, shard, dir) in [(V0_1_0, 0, "data"), (V0_1_1, 1, "data/shard-1")] {
        let mut gateway =
            data::with_directory(release.options(), |data| data::unpack(release, data)).kill_and_restart();
        gateway.kill();
        remove_journal(&gateway.home().join(dir));
        assert_lost(&gateway, shard, MISSING);
    }
}

#[test]
fn the_record_keeps_format_1_and_rejects_what_it_cannot_read() {
    let fixture = include_str!("../../../compat/formats/SHARDS");
    let mut gateway =
        data::with_directory(V0_1_1.options(), |data| data::unpack(V0_1_1, data)).kill_and_restart();
    gateway.kill();
    let record = gateway.home().join("data/SHARDS");
    assert_eq!(fs::read_to_string(&record).expect("a record"), fixture);
    for (content, code, cause) in
        [(r#"{"format":2}"#, 2, "format version 2"), (&fixture[..20], 70, "SHARDS, which records the shards")]
    {
        fs::write(&record, content).expect("a record");
        let error = expect_exit(&gateway, &[], code);
        assert!(error.contains(cause), "{error}");
    }
}
