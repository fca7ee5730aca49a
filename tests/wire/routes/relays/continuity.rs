//! Relays keep their messages across a backup and a change of the configuration.

use harness::sharding::{self, TWO_SHARDS};
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::{admin, connect, contents, fill, get, numbered, publish, wait_for_ready};

#[test]
fn a_backup_has_the_messages_that_are_relayed_between_its_sections() {
    let mut gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    let (vhosts, messages) = (["/", "billing"], numbered(20));
    for vhost in vhosts {
        fill(connect(&gateway, vhost), "q", &messages);
    }
    let section = |shard: u16| sharding::get(&gateway, &format!("/admin/v1/shards/{shard}/backup?set=1"));
    let first = section(0).body;
    for end in ["from_vhost", "to_vhost"] {
        let mut route = json!({"name": end, "from": "queue:q", "to": "queue:moved"});
        route[end] = json!("billing");
        admin(&gateway, "POST /routes", route);
        wait_until("the confirms", || {
            (get(&gateway, &format!("/routes/{end}"))["forwarded"] == 20).then_some(())
        });
    }
    let backup = [first, section(1).body].concat();
    wait_until("the acknowledgements", || (get(&gateway, "/queues/q")["unacked"] == 0).then_some(()));
    assert_eq!(section(1).status, 503, "the hold has ended");

    gateway.kill();
    let home = gateway.home();
    std::fs::write(home.join("b.fgb"), backup).expect("write failed");
    std::fs::remove_dir_all(home.join("data")).expect("removal failed");
    assert_eq!(harness::gateway::run(&["restore", "b.fgb", "--data-dir", "data"], &[], home).0, Some(0));
    let gateway = gateway.kill_and_restart();
    for vhost in vhosts {
        assert_eq!(contents(connect(&gateway, vhost), "q").len(), 20, "{vhost}");
    }
}

#[test]
fn a_changed_relay_keeps_the_queue_and_backlog_of_its_source() {
    // The default name changes with the target.
    for name in ["name = 'r'", ""] {
        let options = |to: &str| {
            let source = "from = 'exchange:amq.topic'\nfrom_vhost = 'billing'";
            Options::default().config(&format!("{TWO_SHARDS}[[routes]]\n{name}\n{source}\nto = '{to}'\n"))
        };
        let gateway = Gateway::start_with(options("exchange:missing"));
        wait_until("the binding", || {
            get(&gateway, "/bindings?vhost=billing").to_string().contains("amq.topic").then_some(())
        });
        publish(connect(&gateway, "billing"), "amq.topic", "t", &numbered(5));
        let gateway = gateway.kill_and_restart_with(options("queue:new"));
        wait_for_ready(&gateway, "new", 5);
        assert_eq!(get(&gateway, "/queues?vhost=billing")["queues"].as_array().map(Vec::len), Some(1));
    }
}
