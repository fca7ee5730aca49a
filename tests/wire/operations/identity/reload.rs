//! SIGHUP and the notifications to systemd.

use std::os::unix::net::UnixDatagram;

use framegate_management::identity::PasswordHash;
use harness::peers::mqtt;
use harness::wait::WAIT_MAX;

use super::*;
use crate::tls::authority::{Authority, connect, tls_setting};

fn user(name: &str, password: &str) -> String {
    format!("[[auth.users]]\nname = '{name}'\n{password}\n{ALL}")
}

#[test]
fn reload_applies_users_and_the_log_level_and_names_the_rest() {
    let [ann, bob, eve] = ["ann", "bob", "eve"].map(|name| user(name, "password = 'first'"));
    let gateway = start(&format!("{ann}{bob}{eve}"));
    let [mut kept, changed, removed] = ["ann", "bob", "eve"].map(|name| log_in(&gateway, name, "first", "/"));

    let hash = PasswordHash::argon2("second").unwrap().encode();
    let bob = user("bob", &format!("password_hash = '{hash}'"));
    let settings = "vhosts = ['/', 'new']\n[log]\nlevel = 'debug'\n[limits]\nconnections_max = 99\n";
    assert!(reload(&gateway, &with_root(&format!("{settings}{ann}{bob}"))).contains("reloaded"));
    assert_closed(changed, "the credentials were changed");
    assert_closed(removed, "was deleted");
    kept.declare("q");
    assert!(is_accepted(&gateway, &basic("bob", "second")) && !is_accepted(&gateway, &basic("bob", "first")));
    assert!(gateway.log().contains("need a restart: limits.connections_max, vhosts\n"), "{}", gateway.log());
    assert!(!is_accepted(&gateway, ""));
    wait_until("a debug line", || gateway.log().contains("login needs credentials").then_some(()));
    assert!(!gateway.log().contains(&hash));
}

#[test]
fn added_topic_rule_applies_to_open_connections_and_its_removal_closes_them() {
    let config = |shared: &str| {
        format!(
            "[listeners.mqtt]\naddr = '127.0.0.1:0'\n[auth]\ntopic_rules = [{shared}]\n\
             [[auth.users]]\nname = 'plug'\npassword = 'first'\ntopic_rules = ['readwrite tele.#']\n"
        )
    };
    let gateway = start(&config(""));
    let mut plug = mqtt::v5("p1").with_login("plug", "first").open(&gateway);
    plug.subscribe("#", 1);
    let status = mqtt::message("stat/p1", "ON");
    assert!(plug.try_publish(&status).is_err());

    assert!(reload(&gateway, &with_root(&config("'readwrite stat.{client_id}'"))).contains("reloaded"));
    wait_until("the new rule", || plug.try_publish(&status).is_ok().then_some(()));
    assert_eq!(plug.take().body(), "ON");
    assert!(plug.try_publish(&mqtt::message("stat/p2", "ON")).is_err());

    assert!(reload(&gateway, &with_root(&config(""))).contains("reloaded"));
    wait_until("the disconnection", || gateway.log().contains("the permissions were changed").then_some(()));
}

#[test]
fn bad_file_keeps_the_old_configuration() {
    let gateway = start(&user("ann", "password = 'first'"));
    let mut client = log_in(&gateway, "ann", "first", "/");
    let bob = user("bob", "password = 'first'");
    for (config, cause) in [
        (format!("{bob}[auth"), "framegate.toml:"),
        (format!("{bob}[limits]\nconections_max = 1"), "conections_max"),
        (format!("{bob}{}", user("eve", "password_file = 'missing'")), "password_file"),
        (format!("{bob}{}", user("eve", "password_hash = 'hunter2'")), "invalid password hash"),
        (format!("{bob}{}", user("eve", "password = 'a'\npassword_hash = 'hunter2'")), "set only one of"),
        (format!("{bob}[auth.jwt]\nkeys = ['hunter2']"), "auth.jwt.keys[0]"),
        (format!("{bob}{}", user("eve", "password = '${hunter2}'")), "variables are not expanded"),
        (format!("storage = []\n{bob}"), "expected a table"),
        (format!("[listeners.mqtts]\n{bob}"), "listeners.mqtts"),
        (String::new(), "defines no user"),
    ] {
        let line = reload(&gateway, &config);
        assert!(line.contains("keeping the old configuration") && line.contains(cause), "{line}");
        assert!(!is_accepted(&gateway, &basic("bob", "first")) && !is_accepted(&gateway, ""));
    }
    client.declare("q");
    assert!(!gateway.log().contains("hunter2"));
}

#[test]
fn first_configured_user_ends_anonymous_access() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    assert!(reload(&gateway, &with_root("")).contains("reloaded"));
    assert_closed(client, "requires a login");
    assert!(is_accepted(&gateway, ROOT) && !is_accepted(&gateway, ""));
}

#[test]
fn renewed_certificate_is_served_to_new_connections() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| Authority::new(dir.path(), name));
    let files = old.certify("server");
    let renewed = new.certify("server");
    let config = format!("[listeners.amqps]\naddr = '127.0.0.1:0'\ntls = {}\n", tls_setting(&files, None));
    let gateway = Gateway::start_with(Options::default().config(&config));
    let is_signed_by = |authority| {
        let mut stream = connect(&gateway.address("amqps"), authority, None);
        stream.conn.complete_io(&mut stream.sock).is_ok()
    };

    std::fs::copy(&renewed.certificate, &files.certificate).unwrap();
    assert!(reload(&gateway, &config).contains("does not match certificate_file"));
    assert!(is_signed_by(&old));
    std::fs::copy(&renewed.key, &files.key).unwrap();
    assert!(reload(&gateway, &config).contains("reloaded"));
    assert!(is_signed_by(&new) && !is_signed_by(&old));
}

#[test]
fn service_manager_is_notified_of_each_state() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    assert_notified(&UnixDatagram::bind(&path).unwrap(), path.to_str().unwrap());
}

#[cfg(target_os = "linux")]
#[test]
fn service_manager_is_notified_on_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt as _;
    let name = format!("framegate-test-{}", std::process::id());
    let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
    assert_notified(&UnixDatagram::bind_addr(&address).unwrap(), &format!("@{name}"));
}

/// Starts, reloads and stops a server, and expects each state on `socket`.
fn assert_notified(socket: &UnixDatagram, address: &str) {
    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let next = || {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).expect("a notification");
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    let mut gateway = Gateway::start_with(Options::default().env("NOTIFY_SOCKET", address));
    assert_eq!(next(), "READY=1\n");
    for config in ["", "["] {
        reload(&gateway, config);
        assert!(next().starts_with("RELOADING=1\nMONOTONIC_USEC="));
        assert_eq!(next(), "READY=1\n");
    }
    gateway.terminate();
    assert_eq!(next(), "STOPPING=1\n");
    assert!(gateway.wait().success());
}
