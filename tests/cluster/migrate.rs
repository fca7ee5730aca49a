//! `framegate migrate` between the journal and JetStream, and between shards.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use framegate_storage::{Generation, Lsn, ShardId, ShardStore};
use framegate_storage_jetstream::JetStreamStore;
use harness::gateway::{binary, run};
use harness::peers::amqp::{Amqp, args};
use harness::sse::Sse;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

use crate::lost_shards::shop;
use crate::nats::Nats;
use crate::releases::client::Client;
use crate::releases::data;
use crate::releases::recordings::V0_1_0;

/// The directory that a [`Gateway`] uses, relative to its home.
const JOURNAL: &str = "data_dir = 'data'\n";
const COPY: &str = "data_dir = 'copy'\n";
const TWO_VHOSTS: &str = "vhosts = ['/', 'tenant']\n";
const TENANT_ON_1: &str = "shards = 2\nplacement.tenant = 1\n";

fn jetstream(nats: &Nats) -> String {
    let section = format!("{{ servers = {:?}, replicas = 1 }}", nats.urls());
    format!("storage.backend = 'jetstream'\nstorage.jetstream = {section}\n")
}

fn config(parts: &[&str]) -> Options {
    Options::default().config(&parts.concat())
}

/// The exit code, standard output and standard error of a command.
type Outcome = (Option<i32>, String, String);

fn migrate(home: &Path, from: &[&str], to: &[&str], flags: &[&str]) -> Outcome {
    fs::write(home.join("old.toml"), from.concat()).expect("configuration");
    fs::write(home.join("new.toml"), to.concat()).expect("configuration");
    run(&[&["migrate", "--from", "old.toml", "--to", "new.toml"], flags].concat(), &[], home)
}

/// Runs a server that is expected to refuse its configuration. It uses free ports in case it does start.
fn serve(stopped: &Gateway, parts: &[&str]) -> Outcome {
    fs::write(stopped.home().join("serve.toml"), parts.concat()).expect("configuration");
    let listeners = stopped.listeners().keys().map(|name| format!("--listen={name}=127.0.0.1:0"));
    let flags: Vec<_> = listeners.chain(["--config=serve.toml".to_owned()]).collect();
    run(&flags.iter().map(String::as_str).collect::<Vec<_>>(), &[], stopped.home())
}

#[track_caller]
fn assert_success((code, stdout, stderr): Outcome) -> String {
    assert_eq!(code, Some(0), "{stdout}{stderr}");
    stdout
}

#[track_caller]
fn assert_refused((code, _, stderr): Outcome, cause: &str) {
    assert!(code == Some(2) && stderr.contains(cause), "exit code {code:?}: {stderr}");
}

fn inspect(home: &Path, target: &str) -> Value {
    serde_json::from_str(&assert_success(run(&["inspect", target, "--json"], &[], home))).expect("JSON")
}

fn stop(gateway: &mut Gateway) {
    gateway.terminate();
    assert!(gateway.wait().success(), "{}", gateway.log());
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).expect("directory").map(|entry| entry.expect("entry").path());
    paths.filter(|path| path.is_file()).map(|path| (path.clone(), fs::read(path).expect("file"))).collect()
}

/// Returns a stopped server whose data directory was written by release 0.1.0.
fn server_with_released_data() -> Gateway {
    data::with_directory(V0_1_0.options(), |data| data::unpack(V0_1_0, data))
}

/// Logs in to `vhost`, waits for `connection.open-ok` (10.41) and opens channel 1.
fn amqp(gateway: &Gateway, vhost: &str) -> Amqp {
    let mut amqp = Amqp::login(&gateway.address("amqp"), vhost);
    amqp.expect(10, 41);
    amqp.open(1);
    amqp
}

/// Stores one confirmed message in each of `queues`, through a fanout exchange.
fn put(gateway: &Gateway, vhost: &str, queues: &[&str], body: &[u8]) {
    let mut amqp = amqp(gateway, vhost);
    for queue in queues {
        // Declare the queue as durable (flag 2), then send `queue.bind` (50.20).
        amqp.send_declare(1, queue, 2, &[]);
        amqp.expect(50, 11);
        amqp.send(1, 50, 20, args().short(0).text(queue).text("amq.fanout").text("").octet(0).table(&[]));
        amqp.expect(50, 21);
    }
    // Send `confirm.select` (85.10), publish with delivery mode 2, and wait for `basic.ack` (60.80).
    amqp.send(1, 85, 10, args().octet(0));
    amqp.expect(85, 11);
    amqp.publish(1, "amq.fanout", "", 0, &[0x10, 0, 2], body);
    amqp.expect(60, 80);
}

fn get(gateway: &Gateway, vhost: &str, queue: &str) -> Vec<u8> {
    amqp(gateway, vhost).get(queue).expect("a message").1.body
}

/// Returns a stopped server in which each of two vhosts has its name in the queue `q`.
fn two_vhosts(parts: &[&str]) -> Gateway {
    let mut gateway = Gateway::start_with(config(parts));
    for vhost in ["/", "tenant"] {
        put(&gateway, vhost, &["q"], vhost.as_bytes());
    }
    stop(&mut gateway);
    gateway
}

fn assert_two_vhosts(gateway: &Gateway) {
    for vhost in ["/", "tenant"] {
        assert_eq!(get(gateway, vhost, "q"), vhost.as_bytes());
    }
}

#[test]
fn released_data_migrates_to_jetstream_and_back() {
    let nats = Nats::single();
    let gateway = server_with_released_data();
    let home = gateway.home().to_owned();
    let stream = jetstream(&nats);
    let original = files(&home.join("data"));
    let report = inspect(&home, "data");
    assert_success(migrate(&home, &[JOURNAL], &[&stream], &[]));
    assert!(files(&home.join("data")) == original, "the source changed");
    fs::remove_dir_all(home.join("data")).expect("source directory");
    assert_success(migrate(&home, &[&stream], &[JOURNAL], &[]));

    for copy in [inspect(&home, "--config=old.toml"), inspect(&home, "data")] {
        for key in ["queues", "topics", "exchanges", "bindings", "remembered_publishes"] {
            assert_eq!(copy[key], report[key], "{key}");
        }
    }
    let gateway = gateway.kill_and_restart_with(config(&[&stream, &V0_1_0.recording("server.toml")]));
    data::assert_content(V0_1_0, &gateway);
    data::assert_content(V0_1_0, &gateway.kill_and_restart_with(V0_1_0.options()));
}

#[test]
fn errors_do_not_name_the_internal_vhost() {
    let mut gateway = shop::stopped_shop(config(&[shop::SHOP]));
    let home = gateway.home().to_owned();
    let from = [JOURNAL, shop::SHOP];
    assert_refused(
        migrate(&home, &from, &[COPY], &[]),
        "cannot merge the stored users and vhosts of shard 0",
    );
    gateway = gateway.kill_and_restart();
    put(&gateway, "/", &["q"], b"body");
    stop(&mut gateway);
    assert_refused(migrate(&home, &from, &[COPY], &[]), "cannot merge vhost \"/\" of shard 0");
}

#[test]
fn lost_shards_are_restored_one_at_a_time() {
    let nats = Nats::single();
    for backend in [JOURNAL, &jetstream(&nats)] {
        let is_journal = backend == JOURNAL;
        let options = config(&[if is_journal { "" } else { backend }, shop::SHOP]);
        let mut gateway = shop::stopped_shop(options).kill_and_restart();
        let home = gateway.home().to_owned();
        for vhost in ["/", "a"] {
            put(&gateway, vhost, &["q"], vhost.as_bytes());
        }
        assert_success(run(&["backup", "backup.fgb", "--url", &gateway.address("http")], &[], &home));
        assert_success(run(&["restore", "backup.fgb", "--data-dir", "copy"], &[], &home));
        put(&gateway, "shop", &["later"], b"later");
        stop(&mut gateway);
        let lose = |shard: &str| {
            if is_journal {
                let dir = home.join(if shard == "0" { "data" } else { "data/shard-1" });
                for path in files(&dir).keys().filter(|path| !path.ends_with("SHARDS")) {
                    fs::remove_file(path).expect("a file");
                }
            } else {
                nats.request(&format!("$JS.API.STREAM.DELETE.FG_framegate_{shard}"), b"").expect("a reply");
            }
        };
        let from = [COPY, shop::SHOP];
        let to = [backend, shop::SHOP];
        let restore = |shard| migrate(&home, &from, &to, &["--shard", shard]);

        lose("0");
        assert_refused(restore("2"), "invalid --shard 2");
        assert_refused(restore("1"), "already holds data of vhost \"shop\"");
        assert_refused(migrate(&home, &from, &[backend, "shards = 2"], &["--shard=1"]), "on shard 0");
        assert_success(restore("0"));
        let mut gateway = gateway.kill_and_restart();
        for vhost in ["/", "a"] {
            assert_eq!(get(&gateway, vhost, "q"), vhost.as_bytes());
        }
        assert_eq!(get(&gateway, "shop", "later"), b"later");
        stop(&mut gateway);

        // Restoring one shard must not hide the loss of another.
        lose("0");
        lose("1");
        let (code, _, error) = restore("0");
        assert!(code == Some(70) && error.contains("shard 1 has existed"), "exit code {code:?}: {error}");
        assert_success(restore("1"));
        shop::assert_order(&gateway.kill_and_restart());
    }
}

#[test]
fn cursors_and_job_ids_stay_valid() {
    let nats = Nats::single();
    let mut gateway = Gateway::start();
    let stream = jetstream(&nats);
    let mut cursors = Vec::new();
    let mut jobs = Vec::new();
    for (from, to) in [(JOURNAL, &*stream), (&*stream, JOURNAL)] {
        for _ in 0..2 {
            let event =
                json!({"specversion": "1.0", "id": cursors.len().to_string(), "source": "/", "type": "t"});
            let reply = http::publish(&gateway.address("http"), "t", &event).json();
            cursors.push(reply["cursor"].as_str().expect("a cursor").to_owned());
        }
        let job = json!({"queue": "jobs", "data": {"source": from}});
        jobs.push((Client::connect(&gateway).call("bunqueue", "PUSH", &job)["id"].take(), from));
        // The source need not have stopped cleanly.
        gateway.kill();
        assert_success(migrate(gateway.home(), &[from], &[to], &[]));
        if from == JOURNAL {
            fs::remove_dir_all(gateway.home().join("data")).expect("source directory");
        }

        gateway = gateway.kill_and_restart_with(config(&[to]));
        for pair in cursors.windows(2) {
            let mut events = Sse::open(&gateway.address("http"), "topic=t", &[("Last-Event-ID", &pair[0])]);
            assert_eq!(events.header("x-framegate-resume"), Some("exact"));
            assert_eq!(events.next_event().id, pair[1]);
        }
        for (id, source) in &jobs {
            let reply = Client::connect(&gateway).call("bunqueue", "GetJob", &json!({"id": id}));
            assert_eq!(reply["job"]["data"]["source"], *source, "{reply}");
        }
    }
}

#[test]
fn all_shards_migrate_and_a_large_shared_body_is_copied_once() {
    let nats = Nats::single();
    let journal = [JOURNAL, TWO_VHOSTS, TENANT_ON_1];
    let stream = [&jetstream(&nats), TWO_VHOSTS, TENANT_ON_1];
    let mut gateway = two_vhosts(&journal).kill_and_restart();
    let large: Vec<u8> = (0..251).collect::<Vec<u8>>().repeat(40_000);
    put(&gateway, "tenant", &["a", "b"], &large);
    stop(&mut gateway);

    let home = gateway.home();
    assert_refused(migrate(home, &journal, &stream[..2], &[]), "cannot merge");
    assert_refused(migrate(home, &journal[..2], &stream, &[]), "has data in shard 1");
    let output = assert_success(migrate(home, &journal, &stream, &[]));
    assert!(output.contains("shard 1: copied and verified 4 messages (9.5"), "{output}");
    fs::remove_dir_all(home.join("data")).expect("source directory");
    assert_success(migrate(home, &stream, &journal, &[]));
    assert_eq!(inspect(home, "data")["other_shards"][0]["bodies"].as_array().map(Vec::len), Some(1));

    let gateway = gateway.kill_and_restart();
    assert_two_vhosts(&gateway);
    assert!(get(&gateway, "tenant", "a") == large && get(&gateway, "tenant", "b") == large);
}

#[test]
fn a_vhost_of_released_data_moves_to_another_shard() {
    let gateway = server_with_released_data();
    let server = V0_1_0.recording("server.toml");
    let old = [JOURNAL, &server];
    let new = [JOURNAL, "shards = 2\nplacement.'/' = 1\n", &server];
    assert_refused(serve(&gateway, &new), "vhost \"/\" has data in shard 0");
    let original = files(&gateway.home().join("data"));
    assert!(original[&gateway.home().join("data/MANIFEST")].starts_with(b"framegate-journal 1"));
    assert_success(migrate(gateway.home(), &old, &new, &["--vhost", "/"]));
    assert!(files(&gateway.home().join("data")) == original, "the source changed");

    let mut gateway = gateway.kill_and_restart_with(config(&new));
    data::assert_content(V0_1_0, &gateway);
    stop(&mut gateway);
    let report = inspect(gateway.home(), "data");
    for (shard, vhost) in [(&report, "tenant"), (&report["other_shards"][0], "/")] {
        let mut objects = ["queues", "topics"].iter().flat_map(|key| shard[key].as_array().expect(key));
        assert!(objects.all(|object| object["vhost"] == vhost), "{shard}");
    }
    assert_refused(serve(&gateway, &old), "vhost \"/\" has data in shard 1");
}

#[test]
fn a_vhost_moves_to_a_shard_that_has_run_without_data() {
    let nats = Nats::single();
    for backend in [JOURNAL, &jetstream(&nats)] {
        let old = [backend, TWO_VHOSTS, "shards = 2\n"];
        let new = [backend, TWO_VHOSTS, TENANT_ON_1];
        let gateway = two_vhosts(&old);
        assert_refused(serve(&gateway, &new), "--vhost tenant");
        assert_success(migrate(gateway.home(), &old, &new, &["--vhost", "tenant"]));
        assert_refused(serve(&gateway, &old), "a migration moved it");
        assert_two_vhosts(&gateway.kill_and_restart_with(config(&new)).restart());
    }
}

/// Returns a stopped server with the vhost `shop`, which was added at run time.
fn stored_vhost(parts: &[&str]) -> Gateway {
    let mut gateway = Gateway::start_with(config(parts));
    shop::add_vhost(&gateway, "shop");
    put(&gateway, "shop", &["q"], b"order");
    stop(&mut gateway);
    gateway
}

#[test]
fn a_vhost_that_was_added_at_run_time_moves_to_another_shard() {
    let nats = Nats::single();
    for backend in [JOURNAL, &jetstream(&nats)] {
        let gateway = stored_vhost(&[backend]);
        let new = [backend, shop::SHOP];
        assert_refused(serve(&gateway, &new), "--vhost shop");
        assert_success(migrate(gateway.home(), &[backend], &new, &["--vhost", "shop"]));
        assert_eq!(get(&gateway.kill_and_restart_with(config(&new)).restart(), "shop", "q"), b"order");
    }
}

#[test]
fn a_full_migration_places_vhosts_that_were_added_at_run_time() {
    let nats = Nats::single();
    let gateway = stored_vhost(&[JOURNAL]);
    let home = gateway.home().to_owned();
    let stream = jetstream(&nats);
    let split = [&stream, shop::SHOP];
    let moved = [JOURNAL, "shards = 3\nplacement.shop = 2\n"];
    assert_success(migrate(&home, &[JOURNAL], &split, &[]));
    fs::remove_dir_all(home.join("data")).expect("source directory");
    let mut gateway = gateway.kill_and_restart_with(config(&split));
    stop(&mut gateway);
    assert_success(migrate(&home, &split, &moved, &[]));
    assert_eq!(get(&gateway.kill_and_restart_with(config(&moved)), "shop", "q"), b"order");
}

#[test]
fn a_result_that_would_not_start_is_not_reported_as_success() {
    let old = [JOURNAL, TWO_VHOSTS];
    let new = [JOURNAL, TWO_VHOSTS, "shards = 3\nplacement = { '/' = 1, tenant = 2 }\n"];
    let gateway = two_vhosts(&old);
    let (code, output, error) = migrate(gateway.home(), &old, &new, &["--vhost", "tenant"]);
    assert!(!output.contains("migration complete") && error.contains("--vhost /"), "{output}{error}");
    assert_refused((code, output, error), "would not start");
    assert_success(migrate(gateway.home(), &old, &new, &["--vhost", "/"]));
    assert_two_vhosts(&gateway.kill_and_restart_with(config(&new)));
}

#[test]
fn a_shard_splits_and_too_few_shards_are_then_refused() {
    let nats = Nats::single();
    let gateway = two_vhosts(&[TWO_VHOSTS]);
    let new = [&jetstream(&nats), TWO_VHOSTS, "shards = 3\nplacement.tenant = 2\n"];
    assert_success(migrate(gateway.home(), &[JOURNAL, TWO_VHOSTS], &new, &[]));
    assert_refused(serve(&gateway, &new[..2]), "has data in shard 2");
    assert_two_vhosts(&gateway.kill_and_restart_with(config(&new)));
}

#[test]
fn an_outdated_copy_of_a_vhost_never_replaces_the_original() {
    let old = [JOURNAL, TWO_VHOSTS];
    let new = [JOURNAL, TWO_VHOSTS, TENANT_ON_1];
    let gateway = two_vhosts(&old);
    assert_success(migrate(gateway.home(), &old, &[COPY, TWO_VHOSTS, TENANT_ON_1], &["--vhost", "tenant"]));
    let mut gateway = gateway.kill_and_restart();
    put(&gateway, "tenant", &["later"], b"later");
    stop(&mut gateway);

    assert_eq!(inspect(gateway.home(), "copy")["shard"], 1);
    let copy = gateway.home().join("data/shard-1");
    fs::rename(gateway.home().join("copy/shard-1"), &copy).expect("copied shard");
    assert_refused(serve(&gateway, &new), "holds another version");
    fs::remove_dir_all(copy).expect("copied shard");
    assert_eq!(get(&gateway.kill_and_restart(), "tenant", "later"), b"later");
}

#[test]
fn unsafe_migrations_and_starts_are_refused() {
    let nats = Nats::single();
    let mut gateway = Gateway::start();
    // A long lease keeps the owner alive on a loaded machine.
    // Without a reserve, a publisher can fill the stream.
    let settings = "cluster.lease_ms = 6000\nlimits.disk_free_min_bytes = 0\n";
    let home = gateway.home().to_owned();
    let stream = jetstream(&nats) + settings;
    put(&gateway, "/", &["q"], b"kept");
    assert_refused(migrate(&home, &[JOURNAL], &[&stream], &[]), "is in use by another process");
    stop(&mut gateway);
    assert_refused(serve(&gateway, &[JOURNAL, &stream]), "holds a journal");
    assert_refused(migrate(&home, &[&stream], &[COPY], &[]), "nothing to migrate");
    assert_refused(migrate(&home, &[COPY], &[&stream], &[]), "nothing to migrate");
    assert_refused(
        migrate(&home, &[JOURNAL], &["data_dir = './data/'"], &[]),
        "both the source and the target",
    );
    assert_refused(migrate(&home, &[JOURNAL], &["storage.backend = 'memory'"], &[]), "stores no data");
    assert_refused(migrate(&home, &[JOURNAL], &[&stream], &["--vhost", "x"]), "invalid --vhost \"x\"");
    assert!(JetStreamStore::open_existing(nats.options()).expect("connect failed").is_none());

    assert_success(migrate(&home, &[JOURNAL], &[&stream], &[]));
    assert_refused(migrate(&home, &[JOURNAL], &[&stream], &[]), "already holds data");
    assert_refused(migrate(&home, &[&stream], &[JOURNAL], &[]), "already holds data");
    let gateway = gateway.kill_and_restart_with(config(&[&stream]));
    assert_refused(migrate(&home, &[&stream], &[COPY], &[]), "is in use by node");
    assert_eq!(get(&gateway, "/", "q"), b"kept");
    // The owner of a full stream is alive, although it cannot renew its lease.
    let info = nats.request("$JS.API.STREAM.INFO.FG_framegate_0", b"").expect("stream info");
    nats.configure_stream("max_bytes", info["state"]["bytes"].as_u64().expect("size") + 10_000);
    let mut publisher = amqp(&gateway, "/");
    publisher.publish(1, "", "q", 0, &[0x10, 0, 2], &[0; 20_000]);
    wait_until("a full stream", || (gateway.metric("framegate_held_disk_full") > 0.0).then_some(()));
    assert_refused(migrate(&home, &[&stream], &[COPY], &[]), "is in use by node");
    assert!(!home.join("copy").exists());
}

#[test]
fn an_interrupted_migration_is_not_served_and_can_be_repeated() {
    let nats = Nats::single();
    let gateway = two_vhosts(&[TWO_VHOSTS]);
    let home = gateway.home();
    let stream = jetstream(&nats);
    let target = JetStreamStore::open(nats.options()).expect("stream");
    target.adopt(ShardId(0), Generation(7), Lsn(100)).expect("adoption failed");
    drop(target);
    assert_refused(serve(&gateway, &[&stream]), "unfinished migration");
    assert_success(migrate(home, &[JOURNAL], &[&stream], &[]));

    // Migrate back, using the configuration files of the previous run. The injected fault stalls the copy
    // until the process is killed.
    fs::remove_dir_all(home.join("data")).expect("source directory");
    let mut child = Command::new(binary())
        .args(["migrate", "--from", "new.toml", "--to", "old.toml"])
        .env("FRAMEGATE_FAULTS", "block-sync-while=old.toml")
        .current_dir(home)
        .stdout(Stdio::null())
        .spawn()
        .expect("binary starts");
    wait_until("the adoption", || fs::read_to_string(home.join("data/MANIFEST")).ok()?.find("adopting"));
    child.kill().expect("killed");
    child.wait().expect("exited");
    assert_refused(serve(&gateway, &[JOURNAL]), "unfinished migration");
    assert_refused(migrate(home, &[JOURNAL], &[COPY], &[]), "unfinished migration");
    assert_success(migrate(home, &[&stream], &[JOURNAL], &[]));
    assert_two_vhosts(&gateway.kill_and_restart());
}
