//! Relays keep their messages across a backup and a change of the configuration.

use harness::sharding::TWO_SHARDS;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::{connect, contents, fill, numbered, publish};

#[test]
fn a_backup_has_the_messages_that_are_relayed_between_its_sections() {
    let mut gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    let vhosts = ["/", "billing"];
    let messages = numbered(20);
    for vhost in vhosts {
        fill(connect(&gateway, vhost), "q", &messages);
    }
    let section = |shard: u16| gateway.admin().fetch(&format!("/shards/{shard}/backup?set=1"));
    let first = section(0).body;
    for end in ["from_vhost", "to_vhost"] {
        let mut route = json!({"name": end, "from": "queue:q", "to": "queue:moved"});
        route[end] = json!("billing");
        gateway.admin().ok("POST /routes", &route);
        wait_until("the confirms", || {
            (gateway.admin().get(&format!("/routes/{end}"))["forwarded"] == 20).then_some(())
        });
    }
    let backup = [first, section(1).body].concat();
    wait_until("the acknowledgements", || (gateway.admin().get("/queues/q")["unacked"] == 0).then_some(()));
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
            gateway.admin().get("/bindings?vhost=billing").to_string().contains("amq.topic").then_some(())
        });
        publish(connect(&gateway, "billing"), "amq.topic", "t", &numbered(5));
        let gateway = gateway.kill_and_restart_with(options("queue:new"));
        gateway.admin().wait_for_ready("new", 5);
        assert_eq!(gateway.admin().get("/queues?vhost=billing")["queues"].as_array().map(Vec::len), Some(1));
    }
}
