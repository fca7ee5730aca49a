//! The Redis example against the server. `tests/interop/redis` runs `redis-cli`.

use harness::Gateway;
use harness::lines::Lines;

use super::{USERS, assert_starts, start};

fn connect(gateway: &Gateway) -> Lines {
    Lines::open(&gateway.address("redis"))
}

/// Expects the lines of a reply, which are separated by spaces in `expected`.
#[track_caller]
fn expect(client: &mut Lines, expected: &str) {
    let lines: Vec<_> = expected.split(' ').map(|_| client.line()).collect();
    assert_eq!(lines.join(" "), expected);
}

#[test]
fn each_channel_and_pattern_is_confirmed_and_receives_its_messages() {
    let gateway = start("");
    let mut client = connect(&gateway);
    client.write("PING hi\r\nSUBSCRIBE a b\r\nPSUBSCRIBE n.*\r\nPING\r\n");
    expect(&mut client, "$2 hi *3 $9 subscribe $1 a :1 *3 $9 subscribe $1 b :2");
    expect(&mut client, "*3 $10 psubscribe $3 n.* :3 *2 $4 pong $0 ");
    gateway.http().header("Content-Type", "text/plain").publish_bytes("n", b"unmatched").expect_status(202);
    gateway.http().header("Content-Type", "text/plain").publish_bytes("n.x.y", b"deep").expect_status(202);
    expect(&mut client, "*4 $8 pmessage $3 n.* $5 n.x.y $4 deep");
    let large = "x".repeat(200_000);
    let mut publisher = connect(&gateway);
    publisher.write(format!("*3\r\n$7\r\npublish\r\n$1\r\nb\r\n$200000\r\n{large}\r\n"));
    expect(&mut publisher, ":1");
    expect(&mut client, &format!("*3 $7 message $1 b $200000 {large}"));
    client.write("UNSUBSCRIBE\r\nUNSUBSCRIBE\r\nSUBSCRIBE c *\r\nPSUBSCRIBE a*\r\nGET a\r\nQUIT\r\n");
    expect(&mut client, "*3 $11 unsubscribe $1 a :2 *3 $11 unsubscribe $1 b :1 *3 $11 unsubscribe $-1 :1");
    assert_starts(
        &client.rest(),
        &["-ERR channel '*'", "-ERR pattern 'a*'", "-ERR unknown command 'get'", "+OK"],
    );
}

#[test]
fn refused_users_and_bad_input_get_redis_errors() {
    let gateway = start(&format!("limits.message_bytes_max = 100000\n{USERS}"));
    let login = "*3\r\n$4\r\nAUTH\r\n$3\r\nann\r\n$8\r\na secret\r\n";
    let publish = |len: usize| format!("{login}*3\r\n$7\r\nPUBLISH\r\n$1\r\nt\r\n${len}\r\n");
    let cases: [(String, &[&str]); 8] = [
        (
            "PUBLISH news x\r\nAUTH reader r\r\nPUBLISH news x\r\nQUIT\r\n".into(),
            &["-NOAUTH", "+OK", "-NOPERM", "+OK"],
        ),
        ("AUTH reader wrong\r\n".into(), &["-WRONGPASS"]),
        ("*1\r\n$40000\r\n".into(), &["-ERR a packet exceeds 32768 bytes"]),
        (publish(usize::MAX), &["+OK", "-ERR a packet exceeds 165536 bytes"]),
        (
            format!("{}{}\r\nQUIT\r\n", publish(100_001), "x".repeat(100_001)),
            &["+OK", "-ERR message of", "+OK"],
        ),
        (
            format!("{login}*2\r\n$4\r\nPING\r\n$70000\r\n{}\r\n", "x".repeat(70_000)),
            &["+OK", "-ERR a packet exceeds 65536"],
        ),
        ("*1\r\n$1\r\nabc\r\n".into(), &["-ERR Protocol error: a bulk string is longer than 1 bytes"]),
        ("*-1\r\n".into(), &["-ERR Protocol error: expected '*' and a length"]),
    ];
    for (input, expected) in cases {
        let mut client = connect(&gateway);
        client.write(input);
        assert_starts(&client.rest(), expected);
    }
}
