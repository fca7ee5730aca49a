//! Missing and truncated files fail startup and `inspect`; `repair` recovers the remaining data.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use harness::gateway::run;
use harness::{Gateway, Options, wait_until};

use super::{copy_dir, files, publish, publisher, stop};

fn file_name(file: &Path) -> &str {
    file.file_name().and_then(|name| name.to_str()).expect("a file name")
}

/// Deletes a file, or truncates it to `truncate_to` bytes.
fn damage(file: &Path, truncate_to: Option<u64>) {
    match truncate_to {
        Some(len) => fs::File::options().write(true).open(file).and_then(|file| file.set_len(len)),
        None => fs::remove_file(file),
    }
    .expect("corrupt the file");
}

/// Asserts that startup and `inspect` both exit with code 70, name the damaged `file` and suggest a repair.
fn assert_refused(home: &Path, file: &Path) {
    // `inspect` runs second to show that a failed startup leaves the files unchanged.
    for args in [&["--data-dir", "data", "--listen", "http=127.0.0.1:0"][..], &["inspect", "data"]] {
        let (code, _, error) = run(args, &[], home);
        assert_eq!(code, Some(70), "{args:?}, {file:?}: {error}");
        assert!(
            error.contains(file_name(file)) && error.contains("framegate repair data "),
            "{file:?}: {error}"
        );
    }
}

/// Replaces the data directory with its repaired copy.
fn repair(home: &Path) {
    let (code, output, error) = run(&["repair", "data", "repaired"], &[], home);
    assert_eq!(code, Some(0), "{error}");
    assert!(output.contains("lost: "), "{output}");
    fs::remove_dir_all(home.join("data")).expect("remove file");
    fs::rename(home.join("repaired"), home.join("data")).expect("rename file");
}

/// Gets all messages of a queue and returns the first byte of each.
fn drain(gateway: &Gateway, queue: &str) -> Vec<u8> {
    let mut amqp = publisher(gateway, "/");
    std::iter::from_fn(|| amqp.get(queue)).map(|(_, content)| content.body[0]).collect()
}

/// Writes message n to segment n for n in 0..4 and message 4 to a body file, then damages each file in turn.
fn check_every_file(options: Options, has_snapshots: bool) {
    let mut gateway = Gateway::start_with(options.config("[storage]\nsegment_bytes = 262144\n"));
    let is_full_tier = matches!(std::env::var("FRAMEGATE_TEST_TIER").as_deref(), Ok("full" | "soak"));
    publisher(&gateway, "/").declare("q");
    for n in 0..4 {
        if n > 0 {
            gateway = gateway.restart();
        }
        publish(&mut publisher(&gateway, "/"), "", "q", &vec![n; 100_000]);
    }
    publish(&mut publisher(&gateway, "/"), "", "q", &vec![4; 1 << 20]);
    stop(&mut gateway);
    let home = gateway.home().to_owned();
    let data = home.join("data");
    let original = home.join("original");
    copy_dir(&data, &original);
    assert_eq!(files(&data, "snap-").len(), if has_snapshots { 2 } else { 0 });
    let data_files = [files(&data, "seg-"), files(&data, "body-")].concat();
    assert_eq!(data_files.len(), 5);
    for (lost, file) in (0..).zip(&data_files) {
        for truncate_to in [None, Some(50_000)] {
            if !is_full_tier && !matches!((lost, truncate_to), (0 | 4, None) | (3, Some(_))) {
                continue;
            }
            copy_dir(&original, &data);
            damage(file, truncate_to);
            assert_refused(&home, file);
            repair(&home);
            gateway = gateway.kill_and_restart();
            // Without a snapshot, the first segment defines the queue and the last one refers to message 4.
            let is_renamed = !has_snapshots && lost == 0 && truncate_to.is_none();
            let end = if !has_snapshots && lost == 3 { 4 } else { 5 };
            let (_, report, _) = run(&["inspect", "data"], &[], &home);
            let renamed = report.split(' ').find(|word| word.starts_with("recovered-queue-"));
            assert_eq!(renamed.is_some(), is_renamed, "{report}");
            let expected: Vec<u8> = (0..end).filter(|n| *n != lost).collect();
            assert_eq!(drain(&gateway, renamed.unwrap_or("q")), expected, "{file:?}, {truncate_to:?}");
            gateway.kill();
        }
    }
    copy_dir(&original, &data);
    damage(&data_files[0], None);
    assert_refused(&home, &data_files[0]);
    fs::copy(original.join(file_name(&data_files[0])), &data_files[0]).expect("restore file");
    assert_eq!(drain(&gateway.kill_and_restart(), "q"), [0, 1, 2, 3, 4]);
}

#[test]
fn every_missing_or_truncated_file_is_refused_and_repairable() {
    check_every_file(Options::default(), false);
}

#[test]
fn files_that_a_snapshot_covers_are_checked_too() {
    check_every_file(Options::default().config("[limits]\nsnapshot_log_bytes = 4000000\n"), true);
}

#[test]
fn the_only_segment_is_checked_after_a_stop_and_after_a_kill() {
    for end in [stop, Gateway::kill] {
        let mut gateway = Gateway::start();
        let mut amqp = publisher(&gateway, "/");
        amqp.declare("q");
        publish(&mut amqp, "", "q", &vec![1; 100_000]);
        drop(amqp);
        let data = gateway.home().join("data");
        wait_until("the manifest lists the segment", || {
            fs::read_to_string(data.join("MANIFEST")).ok()?.find("segment 1 ")
        });
        end(&mut gateway);
        let segment = files(&data, "seg-").remove(0);
        for truncate_to in [Some(50_000), None] {
            damage(&segment, truncate_to);
            assert_refused(gateway.home(), &segment);
        }
        repair(gateway.home());
        publisher(&gateway.kill_and_restart(), "/").declare("q");
    }
}

#[test]
fn a_new_data_directory_is_private() {
    let mut gateway = Gateway::start();
    stop(&mut gateway);
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let data = gateway.home().join("data");
    assert_eq!(mode(&data), 0o700);
    for file in files(&data, "") {
        assert_eq!(mode(&file), 0o600, "{file:?}");
    }
}

#[test]
fn an_unconfigured_vhost_with_data_is_reported_and_kept() {
    let with_vhosts = Options::default().config(r#"vhosts = ["/", "shop", "empty"]"#);
    let gateway = Gateway::start_with(with_vhosts.clone());
    publisher(&gateway, "empty").declare("q");
    let mut amqp = publisher(&gateway, "shop");
    amqp.declare("q");
    publish(&mut amqp, "", "q", b"kept");
    let gateway = gateway.kill_and_restart_with(Options::default());
    let log = gateway.log();
    let warnings: Vec<&str> =
        log.lines().filter(|line| line.contains("holds data but is not configured")).collect();
    assert!(matches!(warnings[..], [line] if line.contains("shop")), "{log}");
    let gateway = gateway.kill_and_restart_with(with_vhosts);
    assert_eq!(publisher(&gateway, "shop").get("q").unwrap().1.body, b"kept");
}
