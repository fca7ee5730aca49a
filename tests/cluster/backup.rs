//! Backups of a JetStream cluster, which are restored on a journal.

#[path = "../wire/operations/backup/load.rs"]
mod load;

use harness::gateway::run;
use harness::sharding::TWO_SHARDS;
use harness::{Gateway, Options, wait_until};

use self::load::{back_up, check_backups_under_load, connect, drain, put, restore_into};
use crate::nats::Nats;

/// Starts a node whose lease is longer than the test.
fn start(nats: &Nats, node: &str) -> Gateway {
    let config = format!(
        "{TWO_SHARDS}[storage]\nbackend = 'jetstream'\n[limits]\nsnapshot_every_ms = 200\n\
         [storage.jetstream]\nservers = {:?}\nreplicas = 1\n\
         [cluster]\nnode = '{node}'\nsecret = 'a secret for tests'\nlease_ms = 60000\nspread_after_ms = 0\n",
        nats.urls()
    );
    Gateway::start_with(
        Options::default().config(&config).env("FRAMEGATE_LISTENERS__CLUSTER__ADDR", "127.0.0.1:0"),
    )
}

#[test]
fn any_node_backs_up_the_shards_of_all_nodes() {
    let nats = Nats::single();
    let [first, second] = ["g0", "g1"].map(|node| start(&nats, node));
    let mut client = connect(&first, "/");
    client.declare("q");
    put(&mut client, "q", b"on shard 0");
    let (code, _, error) = run(&["handover", "1", "g1", "--url", &first.address("http")], &[], first.home());
    assert_eq!(code, Some(0), "{error}");
    for node in [&first, &second] {
        wait_until("the handover", || {
            (node.http().fetch("/clusterz").json()["shards"][1]["owner"] == "g1").then_some(())
        });
        node.wait_until_ready();
    }

    check_backups_under_load(&first, "billing", TWO_SHARDS, 3);
    back_up(&second);
    let journal = Gateway::start_with(Options::default().config(TWO_SHARDS));
    assert_eq!(drain(&restore_into(journal, &second.home().join("backup.fgb")), "/", "q"), [b"on shard 0"]);
}
