//! The examples are short, are what the guide shows, and pass the compliance suite.

#[path = "../../../docs/examples/lines.rs"]
mod lines;
#[path = "../../../docs/examples/redis.rs"]
mod redis;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::compliance::{
    Samples, Scenario, Transcripts, check_adaptors, check_scenarios, check_sessions,
};
use framegate_adaptor_api::{Protocol, WireMessage};

const QUEUE: &str = Scenario::QUEUE;
const TOPIC: &str = Scenario::TOPIC;
const BODY: &str = Scenario::BODY;

fn plugin(name: &str) -> [&'static Protocol; 1] {
    [Protocol::find(name).expect(name)]
}

#[test]
fn both_examples_are_short() {
    // rustfmt follows the `mod` lines above, so these are formatted lines.
    let lines = include_str!("../../../docs/examples/lines.rs");
    let redis = include_str!("../../../docs/examples/redis.rs");
    assert!(lines.lines().count() <= 100, "{} lines", lines.lines().count());
    assert!(redis.lines().count() <= 200, "{} lines", redis.lines().count());
}

/// A block that is marked `excerpt=FILE` has lines of that example, in their order. It may add comments.
#[test]
fn the_guide_quotes_the_examples() {
    let guide = include_str!("../../../docs/guides/plugins.md");
    assert!(guide.contains(include_str!("../../../docs/examples/lines.rs")));
    assert!(guide.contains(include_str!("../../../docs/examples/hl7_decoder.py")));
    let excerpts: Vec<_> =
        guide.split("```").filter_map(|block| block.split_once(" excerpt=")?.1.split_once('\n')).collect();
    assert!(!excerpts.is_empty());
    for (file, excerpt) in excerpts {
        let path = format!("{}/../docs/examples/{file}", env!("CARGO_MANIFEST_DIR"));
        let source = std::fs::read_to_string(path).expect(file);
        let mut source = source.lines().map(str::trim);
        for line in excerpt.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//"))
        {
            assert!(source.any(|other| other == line), "{file} lacks {line:?}");
        }
    }
}

#[test]
fn the_line_protocol_complies() {
    let messages =
        [&b""[..], b"text", b"\0\xff"].map(|body| WireMessage { body: body.into(), ..Default::default() });
    check_adaptors(&Adaptors::collect().expect("the registry"), &[Samples::new("lines", messages.into())])
        .assert();
    let inputs =
        ["PING\r\n\nAUTH u p\nPUB t a b\nPUSH q x\nCONSUME q\n", "WHAT\nACK 1\nUNSUB t\nQUIT\nPING\n"];
    let transcripts = ["lines", "lines-ws"].map(|name| Transcripts::new(name, inputs.map(Vec::from).into()));
    check_sessions(&plugin("lines"), &transcripts).assert();
    let scenarios = ["lines", "lines-ws"].map(|listener| {
        Scenario::new(listener)
            .publishes(format!("PUB {TOPIC} {BODY}\n"), "OK", "ERR forbidden")
            .consumes(format!("CONSUME {QUEUE}\n"), "OK", |_| Some(b"ACK 1\n".to_vec()))
            .subscribes(format!("SUB {TOPIC}\n"), "OK", "LOST")
    });
    check_scenarios(&plugin("lines"), &scenarios).assert();
}

#[test]
fn the_redis_example_complies() {
    let input =
        b"*2\r\n$4\r\nPING\r\n$2\r\n\r\n\r\nUNSUBSCRIBE a b\r\n*3\r\n$7\r\nPUBLISH\r\n$1\r\nt\r\n$1\r\nx\r\n";
    check_sessions(&plugin("redis"), &[Transcripts::new("redis", vec![input.to_vec()])]).assert();
    let scenario = Scenario::new("redis")
        .handshake("AUTH user password\r\n", "+OK")
        .publishes(format!("PUBLISH {TOPIC} {BODY}\r\n"), ":1", "-NOPERM")
        .subscribes(format!("SUBSCRIBE {TOPIC}\r\n"), ":1", "lost messages");
    check_scenarios(&plugin("redis"), &[scenario]).assert();
}
