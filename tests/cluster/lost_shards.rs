//! A missing stream is never taken for a first start, and a late NATS is not taken for a failure.

#[path = "../wire/operations/lost_shards/shop.rs"]
pub(crate) mod shop;

use std::fs;
use std::process::{Child, Command};

use framegate_storage::{ShardId, ShardStore};
use framegate_storage_jetstream::JetStreamStore;
use harness::gateway::{binary, run};
use harness::{Gateway, Options, http, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::shop::{
    SHOP, assert_lost, assert_order, check_recreation_of_shard_0, expect_exit, stop, stopped_shop,
};
use crate::gateways::{options, with_short_lease};
use crate::nats::Nats;

const MISSING: &str = "is missing or empty";

/// Calls an endpoint such as `DELETE` for the stream `FG_framegate_<suffix>`.
fn stream_api(nats: &Nats, endpoint: &str, suffix: &str) {
    let reply =
        nats.request(&format!("$JS.API.STREAM.{endpoint}.FG_framegate_{suffix}"), b"").expect("a reply");
    assert!(reply["error"].is_null(), "{endpoint} {suffix}: {reply}");
}

/// Creates the stream of a shard without looking at the record, as release 0.1.1 does.
fn create_stream(nats: &Nats, shard: u8) -> JetStreamStore {
    let mut options = nats.options();
    options.shard = shard;
    JetStreamStore::open(options).expect("a stream")
}

#[test]
fn the_only_stream_is_not_created_again_without_the_command() {
    let nats = Nats::single();
    let mut gateway = Gateway::start_with(options(&nats, "g0", ""));
    gateway.kill();
    stream_api(&nats, "DELETE", "0");
    assert_lost(&gateway, 0, MISSING);
    assert!(JetStreamStore::open_existing(nats.options()).expect("a connection").is_none());
    expect_exit(&gateway, &["recreate-shard", "0"], 0);
    // The recreated shard is protected at once.
    stream_api(&nats, "PURGE", "0");
    assert_lost(&gateway, 0, "was purged");
    expect_exit(&gateway, &["recreate-shard", "0"], 0);
    assert_eq!(gateway.kill_and_restart().http().fetch("/clusterz").json()["shards"][0]["owner"], "g0");
}

#[test]
fn a_purged_stream_with_later_writes_must_be_deleted_first() {
    let nats = Nats::single();
    let gateway = stopped_shop(options(&nats, "g0", SHOP));
    let assert_advice = || {
        assert_lost(&gateway, 1, "delete the stream");
        let error = expect_exit(&gateway, &["recreate-shard", "1"], 2);
        assert!(error.contains("was purged") && error.contains("delete the stream"), "{error}");
    };
    // The last message stands for one that the owner wrote after the purge.
    nats.request("$JS.API.STREAM.PURGE.FG_framegate_1", br#"{"keep":1}"#).expect("a reply");
    assert_advice();
    // A takeover adds a claim to the stream.
    create_stream(&nats, 1).claim(ShardId(0), Box::new(drop)).expect("a claim");
    assert_advice();
    stream_api(&nats, "DELETE", "1");
    expect_exit(&gateway, &["recreate-shard", "1"], 0);
    assert_eq!(gateway.kill_and_restart().admin().fetch("/queues/q?vhost=shop").status, 404);
}

#[test]
fn a_recreated_shard_0_leaves_the_other_shards_intact() {
    let nats = Nats::single();
    let gateway = stopped_shop(options(&nats, "g0", SHOP));
    stream_api(&nats, "DELETE", "0");
    assert_lost(&gateway, 0, MISSING);
    check_recreation_of_shard_0(gateway);
}

#[test]
fn a_stream_that_an_older_gateway_created_again_is_refused() {
    let nats = Nats::single();
    let gateway = stopped_shop(options(&nats, "g0", SHOP));
    stream_api(&nats, "DELETE", "1");
    let store = create_stream(&nats, 1);
    assert_lost(&gateway, 1, MISSING);
    store.claim(ShardId(0), Box::new(drop)).expect("a claim");
    store.shutdown().expect("a release");
    assert_lost(&gateway, 1, "holds another log");
    expect_exit(&gateway, &["recreate-shard", "1", "--keep-replacement"], 0);
    assert_eq!(gateway.kill_and_restart().admin().fetch("/queues/q?vhost=shop").status, 404);
}

#[test]
fn a_running_owner_exits_when_another_gateway_has_claimed_an_older_copy() {
    let mut nats = Nats::single();
    let mut owner = Gateway::start_with(with_short_lease(options(&nats, "g0", "")));
    stop(&mut owner);
    nats.save_disk();
    let mut owner = owner.kill_and_restart();
    owner.signal(Signal::SIGSTOP);
    let length = |nats: &Nats| nats.stream_api("INFO", &json!({}))["state"]["last_seq"].as_u64();
    let known = length(&nats);
    nats.restore_disk();
    // This claim has the same epoch as that of the owner.
    let _successor = Gateway::start_with(with_short_lease(options(&nats, "g1", "")));
    wait_until("a longer stream", || (length(&nats) > known.map(|known| known + 1)).then_some(()));
    owner.signal(Signal::SIGCONT);
    wait_until("the error", || owner.log().find("the stream was replaced by an older copy"));
    assert_eq!(owner.wait().code(), Some(70));
}

#[test]
fn a_missing_record_is_written_again() {
    let nats = Nats::single();
    let mut gateway = stopped_shop(options(&nats, "g0", SHOP));
    for endpoint in ["DELETE", "PURGE"] {
        stream_api(&nats, endpoint, "shards");
        gateway = gateway.kill_and_restart();
        if endpoint == "PURGE" {
            assert_order(&gateway);
        }
        stop(&mut gateway);
    }
    for shard in ["0", "1"] {
        stream_api(&nats, "DELETE", shard);
    }
    assert_lost(&gateway, 0, MISSING);
}

#[test]
fn without_room_for_the_record_the_other_shards_reveal_a_loss() {
    let nats = Nats::with_config(
        "accounts { A { jetstream { max_streams: 2 }, users: [{ user: a }] } }\nno_auth_user: a",
    );
    let gateway = stopped_shop(options(&nats, "g0", SHOP));
    assert!(gateway.log().contains("cannot record the shards"), "{}", gateway.log());
    stream_api(&nats, "DELETE", "0");
    assert_lost(&gateway, 0, MISSING);
    let mut gateway = check_recreation_of_shard_0(gateway);
    stop(&mut gateway);
    stream_api(&nats, "DELETE", "1");
    assert_lost(&gateway, 1, MISSING);
}

#[test]
fn gateways_complete_an_interrupted_first_start_together() {
    let nats = Nats::with_config(
        r#"authorization { users: [
            { user: operator },
            { user: gateway, password: secret, permissions: {
                publish: ["fg.framegate.>", "$JS.API.STREAM.>", "$JS.API.DIRECT.GET.>", "$JS.API.INFO", "_INBOX.>"]
                subscribe: ["fg.framegate.*.full", "_INBOX.>"]
            } }
        ] }
        no_auth_user: operator"#,
    );
    create_stream(&nats, 0);
    let start = |node| {
        let options =
            options(&nats, node, "shards = 3\n").env("FRAMEGATE_STORAGE__JETSTREAM__USER", "gateway");
        Gateway::start_with(options.env("FRAMEGATE_STORAGE__JETSTREAM__PASSWORD", "secret"))
    };
    let mut gateways = std::thread::scope(|scope| {
        ["g0", "g1", "g2"]
            .map(|node| scope.spawn(move || start(node)))
            .map(|thread| thread.join().expect("a start"))
    });
    gateways.iter_mut().for_each(Gateway::kill);
    for shard in ["0", "1", "2"] {
        stream_api(&nats, "DELETE", shard);
    }
    for shard in 0..3 {
        assert_lost(&gateways[0], shard, MISSING);
        expect_exit(&gateways[0], &["recreate-shard", &shard.to_string()], 0);
    }
}

#[test]
fn a_backup_is_migrated_into_lost_streams() {
    let nats = Nats::single();
    let mut gateway = stopped_shop(options(&nats, "g0", SHOP)).kill_and_restart();
    let home = gateway.home().to_owned();
    let command = |args: &[&str], code| {
        let (actual, _, error) = run(args, &[], &home);
        assert_eq!(actual, Some(code), "{args:?}: {error}");
    };
    command(&["backup", "backup.fgb", "--url", &gateway.address("http")], 0);
    stop(&mut gateway);
    stream_api(&nats, "PURGE", "0");
    stream_api(&nats, "DELETE", "1");
    fs::write(home.join("restored.toml"), format!("data_dir = 'restored'\n{SHOP}")).expect("a configuration");
    command(&["migrate", "--from", "framegate.toml", "--to", "restored.toml"], 70);
    command(&["restore", "backup.fgb", "--data-dir", "restored"], 0);
    command(&["migrate", "--from", "restored.toml", "--to", "framegate.toml"], 0);
    assert_order(&gateway.kill_and_restart());
}

/// A server that may not have finished starting. Dropping it kills it.
struct Starting {
    child: Child,
    home: TempDir,
}

impl Starting {
    /// Starts a server that gives up on each attempt to reach NATS after a short time, and waits for that.
    fn spawn(options: &Options, listeners: &[String]) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        fs::write(home.path().join("framegate.toml"), &options.config).expect("a configuration");
        let child = Command::new(binary())
            .args(["--config=framegate.toml", "--ports-file=ports.json"])
            .args(listeners)
            .env("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", "2000")
            .current_dir(&home)
            .stdout(fs::File::create(home.path().join("output")).expect("a file"))
            .stderr(fs::File::create(home.path().join("log")).expect("a file"))
            .spawn();
        Self { child: child.expect("the server starts"), home }
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.home.path().join(file)).unwrap_or_default()
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- log of the server ---\n{}", self.read("log"));
        }
    }
}

#[test]
fn a_starting_gateway_waits_for_nats_until_it_is_stopped() {
    let mut nats = Nats::single();
    let config = format!(
        "storage.backend = 'jetstream'\nstorage.jetstream = {{ servers = {:?}, replicas = 1 }}\n",
        nats.urls()
    );
    let options = Options::default().config(&config);
    let mut first = Gateway::start_with(options.clone());
    stop(&mut first);
    nats.kill(0);

    let listeners =
        Vec::from_iter(first.listeners().keys().map(|name| format!("--listen={name}=127.0.0.1:0")));
    let [waiting, mut stopped] = [(); 2].map(|()| Starting::spawn(&options, &listeners));
    let timeout = [("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", "2000")];
    assert_eq!(run(&["inspect", "--config=framegate.toml"], &timeout, first.home()).0, Some(70));
    for server in [&waiting, &stopped] {
        wait_until("a failed attempt", || server.read("log").find("waiting for NATS"));
    }
    kill(Pid::from_raw(stopped.child.id().try_into().expect("a process id")), Signal::SIGTERM)
        .expect("a signal");
    assert_eq!(wait_until("the exit", || stopped.child.try_wait().expect("a status")).code(), Some(0));

    nats.restart(0);
    let ports = wait_until("the ports file", || waiting.read("ports.json").parse::<Value>().ok());
    let address = ports["http"].as_str().expect("an address");
    wait_until("readiness", || (http::Client::new(address).fetch("/readyz").status == 200).then_some(()));
}

#[test]
fn wrong_credentials_and_permissions_end_the_start() {
    let nats = Nats::with_config(
        r#"authorization { users: [{ user: gateway, password: secret, permissions: { publish: ["fg.>"] } }] }"#,
    );
    let home = tempfile::tempdir().expect("a directory");
    let mut listeners = Vec::from_iter(
        Gateway::start().listeners().keys().map(|name| format!("--listen={name}=127.0.0.1:0")),
    );
    listeners.push("--config=framegate.toml".to_owned());
    for (password, cause) in [("wrong", "rejected the credentials"), ("secret", "permissions violation")] {
        let config = format!(
            "[storage]\nbackend = 'jetstream'\n[storage.jetstream]\nservers = {:?}\nuser = 'gateway'\npassword = '{password}'",
            nats.urls()
        );
        fs::write(home.path().join("framegate.toml"), config).expect("a configuration");
        let (code, _, error) = run(&Vec::from_iter(listeners.iter().map(String::as_str)), &[], home.path());
        assert!(code == Some(2) && error.to_lowercase().contains(cause), "exit code {code:?}: {error}");
    }
}
