//! Outages and refusals at either end of a bridge.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use harness::gateway::run;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::*;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::super::{RESTRICTED_USER, numbers, start, subscriber};
use super::{add_in, add_out, refused, url, wait_for, wait_for_error, wait_for_problem};

#[test]
fn messages_wait_at_both_ends_while_the_site_cannot_connect() {
    let login = "[[auth.users]]\nname = 'site'\npassword = 'right'\n\
                 permissions = [{ vhost = '/', write = '.*', read = '.*' }]\n";
    let cloud = start(&format!("auth.allow_anonymous = true\n{login}"));
    let routes = |password: &str| {
        let url = format!("mqtt://site:{password}@{}", cloud.address("mqtt"));
        with_optional_listeners(Options::default().config(&format!(
            "[[routes]]\nname = 'out'\nfrom = 'topic:up.#'\nto = 'topic:up.#'\nto_url = '{url}'\n\
             [[routes]]\nname = 'in'\nfrom = 'topic:down.#'\nto = 'topic:down.#'\nfrom_url = '{url}'\n"
        )))
    };
    let site = Gateway::start_with(routes("right"));
    wait_for(&site, "in", "state", "running");
    subscriber(&site, &v3("reader").stored(), "down/#", 1).disconnect();
    let mut at_cloud = subscriber(&cloud, &v5(""), "up/#", 1);

    let site = site.kill_and_restart_with(routes("wrong"));
    wait_for_error(&site, "out", "target: the broker refused the connection: wrong user name or password");
    let env = [("FRAMEGATE_URL", &*site.address("http"))];
    let (_, status, _) = run(&["status"], &env, site.home());
    assert!(status.contains("route_blocked") || status.contains("blocked"), "{status}");
    assert!(!site.log().contains("wrong@") && !site.admin().get("/routes").to_string().contains("wrong@"));
    let mut device = v5("").open(&site);
    let mut backend = v5("").open(&cloud);
    for body in numbers(0..250) {
        device.publish(&message("up/a", &body));
        backend.publish(&message("down/a", &body));
    }

    // The replaced routes drain through the connection of their successors.
    let site = site.kill_and_restart_with(routes("right"));
    let mut reader = v3("reader").stored().resume(&site);
    for client in [&mut at_cloud, &mut reader] {
        assert_eq!((0..250).map(|_| client.take().body()).collect::<Vec<_>>(), numbers(0..250));
    }
    wait_until("the old routes to end", || (site.admin().get("/routes")["total"] == 2).then_some(()));
    backend.publish(&message("down/a", "still subscribed"));
    assert_eq!(reader.take().body(), "still subscribed");
}

#[test]
fn a_message_that_can_never_cross_is_listed_and_blocks_no_other() {
    let site = start("limits.message_bytes_max = 200000");
    let cloud = start(&format!("auth.allow_anonymous = true\n{RESTRICTED_USER}"));
    let url = format!("mqtt://user:user@{}", cloud.address("mqtt"));
    add_out(&site, "up.#", "#", &url);
    let mut at_cloud = subscriber(&cloud, &v5(""), "input", 1);
    let mut device = v5("").open(&site);
    for topic in ["up/forbidden", "up/input"] {
        device.publish(&message(topic, "1"));
    }
    assert_eq!(at_cloud.take().topic, "input");
    let problem = wait_for_problem(&site, "bridge_refused");
    assert_eq!((&problem["destination"], &problem["key"]), (&json!("out"), &json!("up.forbidden")));
    assert!(problem["detail"].to_string().contains("not authorized"), "{problem}");
    assert_eq!(wait_for(&site, "out", "pending", 0)["skipped"], 1);
    assert_eq!(refused(&site, "out"), ["1"]);

    site.admin().put("/schemas/numbers", json!({"pattern": "down.#", "schema": {"type": "number"}}));
    add_in(&site, "down.#", "down.#", &url);
    let mut at_site = subscriber(&site, &v5(""), "down/#", 1);
    let mut backend = v5("").open(&cloud);
    for body in ["1".repeat(300_000), "\"text\"".to_owned(), "7".to_owned()] {
        backend.publish(&message("down/a", body));
    }
    assert_eq!(at_site.take().body(), "7");
    assert_eq!(wait_for(&site, "in", "forwarded", 1)["skipped"], 2);
    wait_for_problem(&site, "schema_violation");
    assert_eq!(refused(&site, "in"), ["\"text\""]);

    for (route, topic, cause) in [("out", "up.forbidden", "not authorized"), ("in", "down.a", "schema")] {
        let page = site.admin().get(&format!("/queues/{route}.refused/messages"));
        let attributes = &page["messages"][0]["attributes"];
        assert_eq!(attributes["framegatefromtopic"], topic);
        assert!(attributes["framegaterefusal"].to_string().contains(cause), "{attributes}");
    }
}

#[test]
fn an_incoming_message_waits_for_a_full_queue() {
    let [site, cloud] = [start(""), start("")];
    site.admin().post("/queues", json!({"name": "q", "length_max": 1, "overflow": "reject-publish"}));
    site.admin().post("/bindings", json!({"exchange": "amq.topic", "queue": "q", "key": "t"}));
    add_in(&site, "t", "t", &url(&cloud, ""));
    let mut backend = v5("").open(&cloud);
    for body in ["1", "2"] {
        backend.publish(&message("t", body));
    }
    wait_for_error(&site, "in", "target: ");
    site.http().get("/v1/queues/q/events");
    assert_eq!(wait_for(&site, "in", "forwarded", 2)["skipped"], 0);
    wait_for(&site, "in", "state", "running");
}

#[test]
fn a_broker_that_misbehaves_blocks_the_route_with_a_reason() {
    let site = start("");
    let connack = [0x20, 3, 0, 0, 0];
    let answers: [(&[u8], &str); 5] = [
        (b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\nServer: a web server\r\n\r\n", "not a CONNACK"),
        (&[0x20, 0xff, 0xff, 0xff, 0xff], "longer than 4 bytes"),
        (&[0x20, 2, 0, 1], "unsupported protocol version"),
        (&[&connack[..], &[0xe0, 1, 0x8e]].concat(), "the same client id"),
        (&connack, "has not answered for 2 s"),
    ];
    for (answer, reason) in answers {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("mqtt://{}?keep_alive=1", listener.local_addr().expect("an address"));
        let answer = answer.to_vec();
        std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                let _ = socket.read(&mut [0; 256]).and_then(|_| socket.write_all(&answer));
                let _ = socket.read_to_end(&mut Vec::new());
            }
        });
        add_out(&site, "t", "t", &url);
        wait_for_error(&site, "out", reason);
        site.admin().delete("/routes/out");
    }
}
