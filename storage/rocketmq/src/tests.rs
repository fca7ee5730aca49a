//! Tests that need no broker. `tests/engines` runs the engine against real ones.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use framegate_engine::{
    EngineError, EnginePlugin, EngineSettings, Partition, ReadEvent, Record, TopicEngine,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use crate::command::{RequestCode, Response};
use crate::compression::{DECOMPRESSED_BYTES_MAX, decompress};
use crate::message::{
    DECOMPRESSION_ERROR_HEADER, ENTRY_BYTES_MAX, FLAG_BATCH, FLAG_BORN_HOST_V6, FLAG_COMPRESSED,
    FLAG_STORE_HOST_V6, MAGIC_V1, MAGIC_V2, Message, encode_entry,
};
use crate::names;
use crate::properties::{self, PROPERTIES_BYTES_MAX};
use crate::route::{self, Route};

const ROUTE: &[u8] = br#"{"brokerDatas":[
    {"brokerAddrs":{0:"10.0.0.2:10911",1:"10.0.0.3:10911"},"brokerName":"b","cluster":"c\"1:"},
    {"brokerAddrs":{"0":"10.0.0.1:10911"},"brokerName":"a","cluster":"east"},
    {"brokerAddrs":{1:"10.0.0.4:10911"},"brokerName":"slave","cluster":"east"}],
  "filterServerTable":{},"queueDatas":[
    {"brokerName":"b","perm":6,"readQueueNums":2,"topicSysFlag":0,"writeQueueNums":1},
    {"brokerName":"slave","perm":6,"readQueueNums":1,"topicSysFlag":0,"writeQueueNums":1},
    {"brokerName":"a","perm":2,"readQueueNums":2,"topicSysFlag":0,"writeQueueNums":2}]}"#;

fn record(key: Option<&[u8]>, headers: &[(&str, &[u8])], value: &[u8]) -> Record {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), Bytes::copy_from_slice(value)));
    Record::new(key.map(Bytes::copy_from_slice), headers.collect(), Some(Bytes::copy_from_slice(value)))
}

/// Returns a message in the layout of the commit log.
fn stored(magic: u32, flags: u32, offset: u64, body: &[u8], properties: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    message.put_u32(magic);
    message.put_bytes(0xee, 12);
    message.put_u64(offset);
    message.put_bytes(0xee, 8);
    message.put_u32(flags);
    message.put_bytes(0xee, if flags & FLAG_BORN_HOST_V6 == 0 { 16 } else { 28 });
    message.put_bytes(0xee, if flags & FLAG_STORE_HOST_V6 == 0 { 16 } else { 28 });
    message.put_bytes(0xee, 12);
    for (field, width) in [(body, 4), (b"topic", if magic == MAGIC_V2 { 2 } else { 1 }), (properties, 2)] {
        message.put_uint(field.len() as u64, width);
        message.put_slice(field);
    }
    [&(message.len() as u32 + 4).to_be_bytes(), &message[..]].concat()
}

fn decode(input: Vec<u8>) -> Vec<(u64, Record)> {
    let messages = Message::decode_all(input.into()).unwrap();
    messages.into_iter().map(|message| (message.offset, message.into_record())).collect()
}

/// Returns the data in each compression format, with the format's number.
fn compressed(data: &[u8]) -> [(u32, Vec<u8>); 3] {
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
    zlib.write_all(data).unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(data).unwrap();
    let zstd = ruzstd::encoding::compress_to_vec(data, ruzstd::encoding::CompressionLevel::Fastest);
    [(3, zlib.finish().unwrap()), (1, lz4.finish().unwrap()), (2, zstd)]
}

fn command(format: u8, header: &[u8], body: &[u8]) -> Vec<u8> {
    [&[format], &(header.len() as u32).to_be_bytes()[1..], header, body].concat()
}

fn responses() -> [Vec<u8>; 2] {
    let json = br#"{"code":19,"flag":1,"opaque":7,"remark":"no","extFields":{"offset":"42"}}"#;
    let binary = b"\0\x13\0\x01\x97\0\0\0\x07\0\0\0\x01\0\0\0\x02no\0\0\0\x0e\0\x06offset\0\0\0\x0242";
    [command(0, json, b"body"), command(1, binary, b"body")]
}

#[test]
fn responses_decode_in_both_header_formats() {
    for encoded in responses() {
        let response = Response::decode(encoded.into()).unwrap().unwrap();
        assert_eq!((response.code, response.id, response.remark()), (19, 7, "no"));
        assert_eq!((response.offset("offset"), &response.body[..]), (Ok(42), &b"body"[..]));
    }
    let request = command(0, br#"{"code":40,"flag":2,"opaque":7}"#, b"");
    assert!(Response::decode(request.into()).unwrap().is_none());
}

#[test]
fn dots_are_stored_as_percent_signs_and_system_topics_are_hidden() {
    assert_eq!(names::to_stored("orders.eu"), "orders%eu");
    assert_eq!(names::from_stored("orders%eu").as_deref(), Some("orders.eu"));
    for stored in ["TBW102", "%RETRY%group", "%DLQ%group", "rmq_sys_wheel_timer", "RMQ_SYS_TRACE_TOPIC"] {
        assert_eq!(names::from_stored(stored), None, "{stored}");
    }
    assert_eq!(names::check(&"x".repeat(127)), Ok(()));
    for name in ["a%b", ".RETRY.group", &"x".repeat(128)] {
        assert!(matches!(names::check(name), Err(EngineError::Invalid(_))), "{name}");
    }
}

#[test]
fn routes_respect_permissions_and_masters() {
    let route = Route::parse("t", ROUTE).unwrap();
    let names = |queues: &[Partition]| queues.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(names(&route.readable), ["t/b/0", "t/b/1", "t/slave/0"]);
    assert_eq!(names(&route.writable), ["t/a/0", "t/a/1", "t/b/0"]);
    assert_eq!((route.master("b"), route.master("slave")), (Some("10.0.0.2:10911"), None));
    assert!(!route.is_system_topic);
    for topic in ["a", "east", "east_REPLY_TOPIC"] {
        assert!(Route::parse(topic, ROUTE).unwrap().is_system_topic, "{topic}");
    }
    let huge = String::from_utf8_lossy(ROUTE).replace("Nums\":2", "Nums\":4000000000");
    assert!(Route::parse("t", huge.as_bytes()).is_err());
}

#[test]
fn keys_hash_as_in_java() {
    assert_eq!(route::hash_key(b"hello"), 99_162_322);
    assert_eq!(route::hash_key(b"polygenelubricants"), i32::MIN);
    assert_eq!(route::hash_key("\u{1f600}".as_bytes()), 1_772_899);
    assert_eq!(Route::parse("t", ROUTE).unwrap().queue_for_hash(i32::MIN).unwrap().to_string(), "t/b/0");
}

#[test]
fn records_that_properties_cannot_carry_are_refused() {
    let long = vec![b'x'; PROPERTIES_BYTES_MAX];
    let headers: [(&str, &[u8]); 9] = [
        ("a", b"x\x02DELAY\x013"),
        ("a\x01", b"x"),
        ("a", b"\xff"),
        ("a", &long),
        ("", b"x"),
        ("DELAY", b"3"),
        ("TRAN_MSG", b"true"),
        ("TIMER_DELAY_MS", b"1"),
        ("KEYS", b"x"),
    ];
    let keys = [record(Some(b"\x02"), &[], b""), record(Some(b"\xff"), &[], b"")];
    for record in headers.map(|header| record(None, &[header], b"")).iter().chain(&keys) {
        assert!(matches!(encode_entry(record), Err(EngineError::Invalid(_))), "{record:?}");
    }
    let large = record(None, &[], &vec![0; ENTRY_BYTES_MAX]);
    assert!(matches!(encode_entry(&large), Err(EngineError::TooLarge { .. })));
}

#[test]
fn every_message_layout_decodes_and_hides_system_properties() {
    let properties = b"KEYS\x01k\x02UNIQ_KEY\x01AB\x02TAGS\x01t\x02junk\x02empty\x01\x02CLUSTER\x01c";
    let expected = record(Some(b"k"), &[("TAGS", b"t"), ("empty", b"")], b"body");
    for magic in [MAGIC_V1, MAGIC_V2] {
        for flags in [0, FLAG_BORN_HOST_V6, FLAG_STORE_HOST_V6, FLAG_BORN_HOST_V6 | FLAG_STORE_HOST_V6] {
            let input = [5, 6].map(|offset| stored(magic, flags, offset, b"body", properties)).concat();
            assert_eq!(decode(input), [(5, expected.clone()), (6, expected.clone())]);
        }
    }
}

#[test]
fn stored_batches_are_unwrapped_unless_broken() {
    let records = [record(Some(b"k"), &[("a", b"b")], b"one"), record(None, &[], b"")];
    let batch = records.each_ref().map(|record| encode_entry(record).unwrap()).concat();
    assert_eq!(decode(stored(MAGIC_V1, FLAG_BATCH, 8, &batch, b"")), (8..).zip(records).collect::<Vec<_>>());
    assert_eq!(decode(stored(MAGIC_V1, FLAG_BATCH, 8, b"bad", b"")), [(8, record(None, &[], b"bad"))]);
}

#[test]
fn a_body_that_cannot_be_decompressed_is_returned_unchanged() {
    let data = b"compressible ".repeat(500);
    for (algorithm, body) in compressed(&data) {
        let flags = FLAG_COMPRESSED | algorithm << 8;
        assert_eq!(decode(stored(MAGIC_V1, flags, 0, &body, b"")), [(0, record(None, &[], &data))]);
        let truncated = &body[..body.len() / 2];
        let (_, record) = decode(stored(MAGIC_V1, flags, 0, truncated, b"")).remove(0);
        assert_eq!(record.value.as_deref(), Some(truncated), "algorithm {algorithm}");
        assert!(record.header(DECOMPRESSION_ERROR_HEADER).is_some());
    }
}

#[test]
fn decompression_is_bounded() {
    // A Zstandard frame of run-length blocks, each of which expands to 128 KiB.
    let frame =
        |blocks| [&b"\x28\xb5\x2f\xfd\0\x38"[..], &b"\x02\0\x10x".repeat(blocks), b"\x01\0\0"].concat();
    let blocks = DECOMPRESSED_BYTES_MAX >> 17;
    assert_eq!(decompress(2, &frame(blocks)).unwrap().len(), DECOMPRESSED_BYTES_MAX);
    assert!(decompress(2, &frame(blocks + 1)).unwrap_err().to_string().contains("expands to more than"));
}

#[test]
fn accepted_properties_round_trip() {
    let mut rng = SmallRng::seed_from_u64(23);
    let mut accepted = 0;
    for _ in 0..5000 {
        let mut text = || -> String {
            let alphabet = ['a', 'b', ' ', '=', '\0', '\u{e9}', '\u{1f600}', '\x01', '\x02'];
            (0..rng.random_range(0..3)).map(|_| alphabet[rng.random_range(0..alphabet.len())]).collect()
        };
        let record =
            Record::new(Some(text().into()), vec![(text(), text().into()), (text(), text().into())], None);
        if let Ok(encoded) = properties::encode(&record) {
            assert_eq!(properties::decode(&encoded.into()), record);
            accepted += 1;
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn mutated_input_never_panics() {
    let entry = encode_entry(&record(Some(b"k"), &[("a", b"b")], b"value")).unwrap();
    let mut samples = vec![ROUTE.to_vec(), stored(MAGIC_V2, FLAG_BATCH | FLAG_BORN_HOST_V6, 1, &entry, b"")];
    samples.extend(responses());
    for (algorithm, body) in compressed(&ROUTE[..200]) {
        samples.push(stored(MAGIC_V1, FLAG_COMPRESSED | algorithm << 8, 1, &body, b"KEYS\x01k\x02"));
    }
    let mut rng = SmallRng::seed_from_u64(23);
    for sample in samples {
        let mut accepted = 0;
        for _ in 0..2000 {
            let mut input = sample.clone();
            for _ in 0..rng.random_range(1..4) {
                let index = rng.random_range(0..input.len());
                match rng.random_range(0..8) {
                    0 => input.truncate(index + 1),
                    1 => input[index] = 0,
                    2 => input[index] = 0xff,
                    _ => input[index] ^= 1 << rng.random_range(0..8),
                }
            }
            let input = Bytes::from(input);
            let results = [
                Route::parse("t", &input).is_ok(),
                Response::decode(input.clone()).is_ok(),
                Message::decode_all(input)
                    .map(|all| all.into_iter().for_each(|one| drop(one.into_record())))
                    .is_ok(),
            ];
            accepted += usize::from(results.contains(&true));
        }
        // Both outcomes show that the mutations reach past the first check.
        assert!((1..2000).contains(&accepted), "{accepted} accepted of {:?}", Bytes::from(sample));
    }
}

fn plugin() -> &'static EnginePlugin {
    EnginePlugin::find("rocketmq").unwrap()
}

#[test]
fn bad_settings_are_refused_without_showing_secrets() {
    let good = || EngineSettings::new(vec!["localhost:9876".to_owned(), "[::1]:9876".to_owned()]);
    let with = |options: &[(&str, &str)]| {
        let mut settings = good();
        settings.client = options.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        settings
    };
    assert_eq!((plugin().check)(&with(&[("access_key", "user"), ("secret_key", "hunter2")])), Ok(()));
    let mut replicated = good();
    replicated.replicas = Some(3);
    for (settings, expected) in [
        (EngineSettings::new(Vec::new()), "servers is empty"),
        (EngineSettings::new(vec!["a:1;b:2".to_owned()]), "invalid server \"a:1;b:2\""),
        (replicated, "invalid replicas 3"),
        (with(&[("secretKey", "hunter2")]), "unknown client option \"secretKey\""),
        (with(&[("secret_key", "hunter2")]), "expected both or neither"),
        (with(&[("secret_key", "hunter2"), ("secret_key_file", "x")]), "both set"),
        (with(&[("access_key", "user"), ("secret_key_file", "")]), "cannot read secret_key_file"),
        (with(&[("consumer_group", "a.b")]), "invalid consumer_group \"a.b\""),
    ] {
        let message = (plugin().check)(&settings).unwrap_err().to_string();
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
    }
}

/// Opens an engine whose name server is a socket of the test.
fn open_with_listener(timeout: Duration) -> (Arc<dyn TopicEngine>, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut settings = EngineSettings::new(vec![listener.local_addr().unwrap().to_string()]);
    settings.timeout = timeout;
    ((plugin().open)(&settings).unwrap(), listener)
}

/// Starts a send that is expected to fail. The returned closure waits for its error.
fn send(engine: &dyn TopicEngine) -> impl FnOnce() -> EngineError + use<> {
    let (sender, receiver) = mpsc::channel();
    engine.send("t", record(None, &[], b"x"), Box::new(move |result| sender.send(result).unwrap()));
    move || receiver.recv_timeout(Duration::from_secs(30)).unwrap().unwrap_err()
}

#[test]
fn calls_to_a_silent_server_time_out() {
    let (engine, _listener) = open_with_listener(Duration::from_millis(100));
    assert!(matches!(send(&*engine)(), EngineError::Unavailable(_)));
    assert!(matches!(engine.topics(&|_| true), Err(EngineError::Unavailable(_))));
    assert!(matches!(engine.create("t", 1), Err(EngineError::Unavailable(_))));
}

#[test]
fn an_oversized_response_closes_the_connection() {
    let (engine, listener) = open_with_listener(Duration::from_secs(30));
    let listing = std::thread::spawn(move || engine.topics(&|_| true));
    let (mut socket, _) = listener.accept().unwrap();
    socket.read_exact(&mut [0]).unwrap();
    socket.write_all(&u32::MAX.to_be_bytes()).unwrap();
    let _ = socket.read_to_end(&mut Vec::new());
    let message = listing.join().unwrap().unwrap_err().to_string();
    assert!(message.contains("response of 4294967295 bytes"), "{message}");
}

#[tokio::test]
async fn dropping_the_engine_in_a_task_fails_its_sends() {
    for has_reader in [false, true] {
        let (engine, _listener) = open_with_listener(Duration::from_secs(600));
        let _reader = has_reader.then(|| engine.reader(None).unwrap());
        let result = send(&*engine);
        drop(engine);
        assert_eq!(result().to_string(), "the RocketMQ client was closed");
    }
}

/// Answers as the name server and broker of one queue, four messages at a time. The queue has `old_end`
/// messages for the first `old_pulls` pulls, and has then been created again with 100 others.
fn serve_recreated_queue(
    mut socket: TcpStream,
    pulls: &AtomicUsize,
    old_end: u64,
    old_pulls: usize,
) -> Option<()> {
    loop {
        let mut len = [0; 4];
        socket.read_exact(&mut len).ok()?;
        let mut request = vec![0; u32::from_be_bytes(len) as usize];
        socket.read_exact(&mut request).ok()?;
        let request: Value = serde_json::from_slice(&request[4..]).unwrap();
        let mut fields = json!({});
        let mut body = Vec::new();
        if request["code"] == RequestCode::Pull as i32 {
            let number = |name: &str| request["extFields"][name].as_str().unwrap().parse::<u64>().unwrap();
            let is_old = pulls.fetch_add(1, Ordering::Relaxed) < old_pulls;
            let (text, end) = if is_old { (b"old", old_end) } else { (b"new", 100) };
            let next = end.min(number("queueOffset") + number("maxMsgNums").min(4));
            for offset in number("queueOffset")..next {
                let mut message = stored(MAGIC_V1, 0, offset, text, b"");
                // The position in the commit log, which identifies the message.
                message[28..31].copy_from_slice(text);
                body.extend(message);
            }
            fields =
                json!({"minOffset": "0", "maxOffset": end.to_string(), "nextBeginOffset": next.to_string()});
        } else {
            let address = socket.local_addr().unwrap().to_string();
            let broker = json!({"brokerAddrs": {"0": address}, "brokerName": "a", "cluster": "c"});
            let queues = json!({"brokerName": "a", "perm": 6, "readQueueNums": 1, "writeQueueNums": 1});
            body = json!({"brokerDatas": [broker], "queueDatas": [queues]}).to_string().into_bytes();
        }
        let header = json!({"code": 0, "flag": 1, "opaque": request["opaque"], "extFields": fields});
        let response = command(0, header.to_string().as_bytes(), &body);
        socket.write_all(&[&(response.len() as u32).to_be_bytes(), &response[..]].concat()).ok()?;
    }
}

#[test]
fn a_queue_that_is_created_again_between_any_two_pulls_interrupts_the_reader() {
    // The reader is at the end of the old queue in the first two cases, and behind it in the others.
    for (old_end, old_pulls) in [(1, 1), (2, 1), (50, 1), (50, 3)] {
        let (engine, listener) = open_with_listener(Duration::from_secs(30));
        std::thread::spawn(move || {
            let pulls = Arc::new(AtomicUsize::new(0));
            for socket in listener.incoming().flatten() {
                let pulls = Arc::clone(&pulls);
                std::thread::spawn(move || serve_recreated_queue(socket, &pulls, old_end, old_pulls));
            }
        });
        let queue = Route::parse("t", ROUTE).unwrap().writable[0].clone();
        let mut reader = engine.reader(None).unwrap();
        reader.assign(&[(queue, 0)].into()).unwrap();
        let poll = || Some(reader.poll(100, 1 << 20, Duration::from_secs(30))).filter(|it| !it.is_empty());
        let mut next = 0;
        let first_other = std::iter::from_fn(poll).flatten().find(|event| {
            let is_next = matches!(event, ReadEvent::Record(at, record)
                if at.offset == next && record.value.as_deref() == Some(b"old"));
            next += u64::from(is_next);
            !is_next
        });
        assert!(
            matches!(first_other, Some(ReadEvent::Interrupted(_))),
            "{old_end} {old_pulls}: {first_other:?}"
        );
        assert_eq!(next, old_end.min(1 + 3 * old_pulls as u64));
    }
}
