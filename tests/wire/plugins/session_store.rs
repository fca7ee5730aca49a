//! The store and the claims of sessions, through the plugin in `harness/stateful.rs`.

use std::collections::{BTreeSet, VecDeque};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use harness::wait::wait_until;
use harness::{Gateway, Options};

const TAKEN_OVER: &str = "another connection took over the session";

/// The budget of sessions is an eighth of the index limit, which makes it 2 MiB.
const CONFIG: &str = r#"
vhosts = ["/", "other"]
limits.index_bytes_max = 16777216
[listeners]
stateful.addr = "127.0.0.1:0"
stateful-second.addr = "127.0.0.1:0"
bystander.addr = "127.0.0.1:0"
[[auth.tokens]]
name = "ann"
token = "ann"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "bob"
token = "bob"
permissions = [{ vhost = "/", configure = "bob.*", write = "bob.*", read = "bob.*" }]
"#;

fn start() -> Gateway {
    Gateway::start_with(Options::default().config(CONFIG))
}

struct Client {
    socket: BufReader<TcpStream>,
    replies: u64,
    /// The position and the body of each delivery.
    messages: VecDeque<(String, String)>,
}

impl Client {
    fn login(gateway: &Gateway, listener: &str, user: &str, vhost: &str) -> Self {
        let socket = TcpStream::connect(gateway.address(listener)).expect("a connection");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        let mut client = Self { socket: BufReader::new(socket), replies: 0, messages: VecDeque::new() };
        client.ok(&format!("LOGIN {user} {vhost}"));
        client
    }

    fn ann(gateway: &Gateway) -> Self {
        Self::login(gateway, "stateful", "ann", "/")
    }

    fn send(&mut self, lines: &str) {
        self.socket.get_mut().write_all(format!("{lines}\n").as_bytes()).expect("a write");
    }

    /// Reads one line, and returns it unless it is a delivery. It is empty at the end of the stream.
    fn read(&mut self) -> Option<String> {
        let mut line = String::new();
        self.socket.read_line(&mut line).expect("a line");
        let Some((seq, body)) =
            line.trim_end().strip_prefix("MESSAGE ").and_then(|rest| rest.split_once(' '))
        else {
            return Some(line.trim_end().to_owned());
        };
        self.messages.push_back((seq.to_owned(), body.to_owned()));
        None
    }

    fn line(&mut self) -> String {
        std::iter::repeat_with(|| self.read()).flatten().next().expect("a line")
    }

    /// Returns the next reply, and checks that it belongs to the next command.
    fn reply(&mut self) -> String {
        self.replies += 1;
        let line = self.line();
        let number = self.replies;
        let reply = line.strip_prefix(&format!("{number} "));
        reply.unwrap_or_else(|| panic!("expected reply {number}, got {line:?}")).to_owned()
    }

    fn call(&mut self, command: &str) -> String {
        self.send(command);
        self.reply()
    }

    #[track_caller]
    fn ok(&mut self, command: &str) {
        assert_eq!(self.call(command), "OK", "{command:.80}");
    }

    /// Sends all commands in one write, and compares their replies.
    #[track_caller]
    fn pipeline(&mut self, steps: &[(&str, &str)]) {
        self.send(&Vec::from_iter(steps.iter().map(|(command, _)| *command)).join("\n"));
        for (command, expected) in steps {
            assert_eq!(self.reply(), *expected, "{command:.80}");
        }
    }

    /// Receives all messages of a queue without acknowledging them.
    fn consume(&mut self, queue: &str) -> Vec<(String, String)> {
        let ready = self.call(&format!("READY {queue}"));
        let count: usize = ready.trim_start_matches("READY ").parse().expect(&ready);
        self.ok(&format!("CONSUME {queue}"));
        while self.messages.len() < count {
            assert_eq!(self.read(), None);
        }
        self.messages.drain(..).collect()
    }

    fn keys(&mut self, prefix: &str) -> Vec<String> {
        let mut keys: Vec<String> = Vec::new();
        loop {
            let page = self.call(&format!("SCAN 1024 {prefix} {}", keys.last().map_or("", String::as_str)));
            if page.strip_prefix("KEYS").expect(&page).is_empty() {
                return keys;
            }
            keys.extend(page.split(' ').skip(1).map(str::to_owned));
        }
    }
}

#[test]
fn store_requests_take_effect_and_are_answered_in_request_order() {
    let gateway = start();
    let steps = [
        ("GET k/a", "NONE"),
        ("SEND q 1", "OK"),
        ("COMMIT put:k/a=1 put:k/b=2 put:l=3 send:q=x", "OK"),
        ("READY q", "READY 2"),
        ("GET k/a", "VALUE 1"),
        ("CLAIM name", "OK"),
        ("COMMIT put:k/a=4 delete:k/b put:k/c=5 put:k/d=6", "OK"),
        ("SCAN 0 k/", "ERR scan limit '0' must be between 1 and 1024"),
        ("GET k/a", "VALUE 4"),
        ("SCAN 2 k/", "KEYS k/a k/c"),
        ("SCAN 2 k/ k/c", "KEYS k/d"),
        ("SCAN 2 k/ k/d", "KEYS"),
        ("COMMIT delete:k/a send:q=y", "OK"),
        ("GET k/a", "NONE"),
        ("SEND q 1", "OK"),
        ("READY q", "READY 4"),
    ];
    let mut client = Client::ann(&gateway);
    client.pipeline(&steps);
    // More requests than the driver queues before it pauses effects.
    client.pipeline(&[("GET l", "VALUE 3"), ("READY q", "READY 4")].repeat(600));
}

#[test]
fn refused_part_fails_the_whole_commit() {
    let gateway = start();
    let mut bob = Client::login(&gateway, "stateful", "bob", "/");
    bob.ok("SEND bob.in 1");
    let (seq, _) = bob.consume("bob.in").remove(0);
    let forbidden = bob.call(&format!("COMMIT put:k=1 ack:{seq} send:bob.in=x send:secret=x"));
    assert!(forbidden.contains("refused for user 'bob'"), "{forbidden}");
    bob.pipeline(&[
        ("COMMIT put:k=1 send:bob.in=x ack:999", "ERR unknown delivery"),
        ("GET k", "NONE"),
        (&format!("COMMIT put:k=2 ack:{seq}"), "OK"),
        ("GET k", "VALUE 2"),
    ]);
    assert_eq!(bob.messages, []);
}

#[test]
fn commits_are_atomic_through_a_kill() {
    let gateway = start();
    let mut worker = Client::ann(&gateway);
    worker.ok("SEND in 600");
    let messages = worker.consume("in");
    let commit =
        |(seq, body): &(String, String)| format!("COMMIT ack:{seq} put:done/{body}=1 send:out={body}");
    // The last hundred are never committed, so both outcomes occur wherever the kill falls.
    worker.send(&Vec::from_iter(messages[..500].iter().map(commit)).join("\n"));
    (0..50).for_each(|_| assert_eq!(worker.reply(), "OK"));
    let gateway = gateway.kill_and_restart();

    let bodies =
        |messages: &[(String, String)]| Vec::from_iter(messages.iter().map(|(_, body)| body.clone()));
    let waiting = Client::ann(&gateway).consume("in");
    let moved = Client::ann(&gateway).consume("out");
    assert!((50..=500).contains(&moved.len()), "{} commits survived", moved.len());
    assert_eq!([bodies(&moved), bodies(&waiting)].concat(), bodies(&messages));
    let expected = BTreeSet::from_iter(moved.iter().map(|(_, body)| format!("done/{body}")));
    assert_eq!(BTreeSet::from_iter(Client::ann(&gateway).keys("done/")), expected);
}

#[test]
fn claim_tells_the_previous_holder_on_another_listener_why_it_is_closed() {
    let gateway = start();
    let mut holder = Client::ann(&gateway);
    holder.pipeline(&[("CLAIM device", "OK"), ("CLAIM device", "OK")]);
    for listener in ["stateful-second", "stateful"] {
        let mut successor = Client::login(&gateway, listener, "ann", "/");
        successor.ok("CLAIM device");
        assert_eq!(
            [holder.line(), holder.line()],
            [format!("CLOSING taken_over: {TAKEN_OVER}"), String::new()]
        );
        holder = successor;
    }
}

#[test]
fn claim_is_answered_after_a_stalled_holders_writes_and_leases() {
    let gateway = start();
    let mut holder = Client::ann(&gateway);
    // More leases than the broker returns in one pass.
    holder.pipeline(&[("CLAIM device", "OK"), ("SEND q 5000", "OK")]);
    let (seq, _) = holder.consume("q").remove(0);
    // The reads cannot be answered behind the flood, so the commit is still queued at the takeover.
    holder.send(&format!("WILL end\nGET a\nGET b\nCOMMIT put:last=written ack:{seq}\nFLOOD"));
    assert_eq!(holder.socket.fill_buf().expect("the start of the flood")[0], b'.');

    Client::login(&gateway, "stateful-second", "ann", "/").pipeline(&[
        ("CLAIM device", "OK"),
        ("READY q", "READY 4999"),
        ("GET last", "VALUE written"),
        ("GET end", &format!("VALUE {TAKEN_OVER}")),
    ]);
}

#[test]
fn simultaneous_claims_leave_one_holder() {
    let gateway = start();
    let mut clients = Vec::from_iter((0..8).map(|_| Client::ann(&gateway)));
    clients.iter_mut().for_each(|client| client.send("CLAIM device"));
    let mut granted = Vec::new();
    for mut client in clients {
        if client.line() == "2 OK" {
            granted.push(client);
        }
    }
    // A client that was granted the claim and then lost it has been told so before its successor's reply.
    granted.iter_mut().for_each(|client| drop(client.socket.get_mut().write_all(b"GET k\n")));
    let next_lines = Vec::from_iter(granted.iter_mut().map(Client::line));
    assert_eq!(next_lines.iter().filter(|line| *line == "3 NONE").count(), 1, "{next_lines:?}");
}

#[test]
fn claim_of_another_user_is_refused_until_it_ends() {
    let gateway = start();
    let mut ann = Client::ann(&gateway);
    let mut bob = Client::login(&gateway, "stateful", "bob", "/");
    bob.ok("CLAIM device");
    assert_eq!(ann.call("CLAIM device"), "ERR the name 'device' is claimed by another user");
    assert_eq!(bob.call("GET k"), "NONE");
    // A new login ends the claims of the previous one.
    bob.ok("LOGIN bob /");
    ann.ok("CLAIM device");
    drop(ann);
    wait_until("the claim to end with its connection", || (bob.call("CLAIM device") == "OK").then_some(()));
}

#[test]
fn refused_opening_of_an_offline_session_does_not_keep_its_owner_out() {
    let gateway = start();
    let mut ann = Client::ann(&gateway);
    let mut bob = Client::login(&gateway, "stateful", "bob", "/");
    ann.ok("OPEN device");
    // A new login leaves the session without a connection.
    ann.ok("LOGIN ann /");
    assert_eq!(bob.call("OPEN device"), "ERR the name 'device' is claimed by another user");
    ann.ok("OPEN device");
}

#[test]
fn vhosts_and_protocols_have_their_own_keys_and_claims() {
    let gateway = start();
    let scopes = [("stateful", "/"), ("stateful", "other"), ("bystander", "/")];
    let mut clients = scopes.map(|(listener, vhost)| Client::login(&gateway, listener, "ann", vhost));
    for (index, client) in clients.iter_mut().enumerate() {
        let commit = format!("COMMIT put:k={index}");
        client.pipeline(&[("SCAN 10 ", "KEYS"), ("CLAIM device", "OK"), (&commit, "OK")]);
    }
    for (index, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.call("GET k"), format!("VALUE {index}"));
    }
    assert_eq!(Client::login(&gateway, "stateful-second", "ann", "other").call("GET k"), "VALUE 1");
}

#[test]
fn oversized_requests_are_refused_with_their_limit() {
    let gateway = start();
    let mut client = Client::ann(&gateway);
    let key = "k".repeat(1024);
    client.ok(&format!("COMMIT fill:{key}=131072 put:l=1"));
    assert_eq!(client.call("SCAN 1024 "), format!("KEYS {key}"), "a page ends after 64 KiB");
    (0..16).for_each(|number| client.ok(&format!("CLAIM {number}")));
    for (command, limit) in [
        (format!("COMMIT put:a=1 put:{key}k=1"), "is longer than 1 KiB"),
        (format!("GET {key}k"), "is longer than 1 KiB"),
        (format!("CLAIM {key}k"), "is longer than 1 KiB"),
        ("COMMIT put:a=1 fill:b=131073".to_owned(), "at most 131072 bytes per stored value"),
        (format!("COMMIT{}", " put:a=1".repeat(1025)), "at most 1024 writes per commit"),
        (format!("COMMIT{}", " fill:a=131072".repeat(32)), "at most 4194304 bytes of keys and values"),
        ("SCAN 1025 k".to_owned(), "must be between 1 and 1024"),
        ("CLAIM 16".to_owned(), "at most 16 claims per connection"),
    ] {
        let reply = client.call(&command);
        assert!(reply.contains(limit), "{command:.40}: {reply}");
    }
    assert_eq!(client.call("GET a"), "NONE");
}

#[test]
fn full_budget_refuses_only_growth_also_after_a_restart() {
    const FULL: &str = "ERR limit reached: at most 2097152 bytes of session keys and values";
    let gateway = start();
    let parts = String::from_iter((0..20).map(|number| format!(" fill:{number}=100000")));
    Client::ann(&gateway).pipeline(&[(&format!("COMMIT{parts}"), "OK"), ("COMMIT fill:new=100000", FULL)]);
    let gateway = gateway.kill_and_restart();
    Client::ann(&gateway).pipeline(&[
        ("COMMIT fill:new=100000", FULL),
        ("COMMIT fill:a=60000 fill:b=60000", FULL),
        ("COMMIT fill:0=100000 send:q=x", "OK"),
        ("COMMIT delete:0", "OK"),
        ("COMMIT fill:new=100000", "OK"),
    ]);
}

#[test]
fn last_publishes_of_a_session_survive_a_graceful_stop() {
    let mut gateway = start();
    let mut client = Client::ann(&gateway);
    client.send("LAST wills");
    client.ok("SEND wills 1");
    gateway.terminate();
    while !client.line().is_empty() {}
    drop(client);
    assert!(gateway.wait().success(), "{}", gateway.log());

    let gateway = gateway.kill_and_restart();
    let bodies = Vec::from_iter(Client::ann(&gateway).consume("wills").into_iter().map(|(_, body)| body));
    assert_eq!(bodies, ["0", "request", "commit"]);
}

#[test]
fn request_of_a_session_that_still_selects_its_vhost_is_logged() {
    let listener = "[listeners.undecided]\nkind = 'stateful'\naddr = '127.0.0.1:0'\n";
    let gateway = Gateway::start_with(Options::default().config(&format!("shards = 2\n{CONFIG}{listener}")));
    for (earlier, request) in ["SEND q 1", "GET k", "COMMIT put:k=1"].into_iter().enumerate() {
        let mut client = Client::login(&gateway, "undecided", "ann", "/");
        client.send(request);
        while !client.line().is_empty() {}
        wait_until("a warning", || {
            (gateway.log().matches("may_select_vhost").count() > earlier).then_some(())
        });
    }
}
