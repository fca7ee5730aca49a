//! WebSocket compression.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use flate2::Compression;
use flate2::write::{DeflateDecoder, DeflateEncoder};
use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::{Value, json};

const ENABLED: &str = "[protocols.cloudevents]\nwebsocket_compression = true\n";
const BROWSER_OFFER: &str = "permessage-deflate; client_max_window_bits";
const TRAILER: [u8; 4] = [0, 0, 0xff, 0xff];

// The first byte of a frame.
const FINAL: u8 = 0x80;
const COMPRESSED: u8 = 0x40;
const TEXT: u8 = 1;
const CLOSE: u8 = 8;

struct Client {
    socket: BufReader<TcpStream>,
    extensions: Option<String>,
}

impl Client {
    fn connect(gateway: &Gateway, offer: &str) -> Self {
        let mut socket = TcpStream::connect(gateway.address("http")).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("timeout");
        let request = format!(
            "GET /v1/ws HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
             Sec-WebSocket-Extensions: {offer}\r\n\r\n"
        );
        socket.write_all(request.as_bytes()).expect("send");
        let mut socket = BufReader::new(socket);
        let head: Vec<_> = (&mut socket)
            .lines()
            .map(|line| line.expect("a header"))
            .take_while(|line| !line.is_empty())
            .collect();
        assert!(head[0].contains(" 101 "), "{head:?}");
        let extensions = head.iter().find_map(|line| line.strip_prefix("sec-websocket-extensions: "));
        Self { socket, extensions: extensions.map(str::to_owned) }
    }

    fn send(&mut self, first: u8, payload: &[u8]) {
        let length = match u16::try_from(payload.len()) {
            Ok(len @ ..126) => vec![0x80 | len as u8],
            Ok(len) => [&[0x80 | 126][..], &len.to_be_bytes()].concat(),
            Err(_) => [&[0x80 | 127][..], &(payload.len() as u64).to_be_bytes()].concat(),
        };
        // A mask of zeros leaves the payload as it is.
        self.socket.get_mut().write_all(&[&[first][..], &length, &[0; 4], payload].concat()).expect("send");
    }

    fn read(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.socket.read_exact(&mut bytes).expect("a frame");
        bytes
    }

    /// Returns the first byte and the payload of the next frame that is not a ping.
    fn frame(&mut self) -> (u8, Vec<u8>) {
        let number = |bytes: Vec<u8>| bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let head = self.read(2);
        let len = match head[1] {
            126 => number(self.read(2)),
            127 => number(self.read(8)),
            len => len.into(),
        };
        let payload = self.read(len);
        if head[0] == FINAL | 9 { self.frame() } else { (head[0], payload) }
    }

    /// Returns the next message, and its size on the wire if it was compressed.
    fn message(&mut self) -> (Value, Option<usize>) {
        let (first, payload) = self.frame();
        (decode(first, &payload), (first & COMPRESSED != 0).then_some(payload.len()))
    }

    fn close_code(&mut self) -> u16 {
        let (_, payload) = std::iter::repeat_with(|| self.frame())
            .find(|frame| frame.0 == FINAL | CLOSE)
            .expect("a close frame");
        u16::from_be_bytes([payload[0], payload[1]])
    }
}

/// Parses a text message.
fn decode(first: u8, payload: &[u8]) -> Value {
    assert_eq!(first & !COMPRESSED, FINAL | TEXT, "{payload:?}");
    if first & COMPRESSED == 0 {
        return serde_json::from_slice(payload).expect("JSON");
    }
    let mut decoder = DeflateDecoder::new(Vec::new());
    decoder.write_all(&[payload, &TRAILER].concat()).expect("valid data");
    decoder.flush().expect("valid data");
    serde_json::from_slice(decoder.get_ref()).expect("JSON")
}

fn compress(data: &[u8]) -> Vec<u8> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(data).expect("compressed");
    encoder.flush().expect("compressed");
    encoder.get_ref().strip_suffix(&TRAILER).expect("the trailer").to_vec()
}

fn publish(id: usize, data: &str) -> Vec<u8> {
    let event =
        json!({"specversion": "1.0", "id": id.to_string(), "source": "/t", "type": "t", "data": data});
    json!({"op": "publish", "topic": "room", "event": event}).to_string().into_bytes()
}

#[test]
fn compression_is_negotiated_only_if_it_is_enabled_and_the_offer_fits() {
    assert_eq!(Client::connect(&Gateway::start(), BROWSER_OFFER).extensions, None);

    let gateway = Gateway::start_with(Options::default().config(ENABLED));
    let accepted = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
    let with_window = format!("{accepted}; server_max_window_bits=15");
    for (offer, response) in [
        (BROWSER_OFFER, Some(accepted)),
        ("other, permessage-deflate; client_max_window_bits=\"10\"", Some(accepted)),
        ("permessage-deflate; server_max_window_bits=10, permessage-deflate", Some(accepted)),
        ("permessage-deflate; server_max_window_bits=15", Some(&with_window)),
        ("permessage-deflate; server_max_window_bits=10", None),
        ("permessage-deflate; client_max_window_bits=7", None),
        ("permessage-deflate; unknown", None),
        ("permessage-deflate; client_max_window_bits=010", None),
        ("permessage-deflate; server_no_context_takeover=", None),
        ("permessage-deflate; client_max_window_bits; client_max_window_bits=10", None),
    ] {
        assert_eq!(Client::connect(&gateway, offer).extensions.as_deref(), response, "{offer}");
    }
}

#[test]
fn compressed_and_plain_messages_arrive_whole_in_both_directions() {
    let gateway = Gateway::start_with(Options::default().config(ENABLED));
    let mut plain = Ws::connect(&gateway.address("http"));
    plain.subscribe("s", "room");
    let mut client = Client::connect(&gateway, BROWSER_OFFER);
    client
        .send(FINAL | COMPRESSED | TEXT, &compress(br#"{"op":"subscribe","id":1,"sub":"s","topic":"room"}"#));
    let (response, compressed_bytes) = client.message();
    assert_eq!((&response["op"], compressed_bytes), (&json!("ok"), None));

    // The last one stays above the size at which the server cuts frames.
    let numbers: String = (0..40_000_u64).map(|number| (number * number * 7919).to_string()).collect();
    let texts = ["é".repeat(5000), "plain ".repeat(1000), "parts ".repeat(1000), numbers];
    client.send(FINAL | COMPRESSED | TEXT, &compress(&publish(0, &texts[0])));
    client.send(FINAL | TEXT, &publish(1, &texts[1]));
    let parts = compress(&publish(2, &texts[2]));
    client.send(COMPRESSED | TEXT, &parts[..10]);
    client.send(FINAL, &parts[10..]);
    client.send(FINAL | COMPRESSED | TEXT, &compress(&publish(3, &texts[3])));
    for text in &texts {
        let (message, compressed_bytes) = client.message();
        assert_eq!(message["event"]["data"], **text);
        assert!(compressed_bytes.is_some_and(|bytes| bytes < text.len()), "{compressed_bytes:?}");
        assert_eq!(plain.message()["event"]["data"], **text);
    }
}

#[test]
fn subscribers_share_the_compressed_event_but_not_their_headers() {
    let gateway = Gateway::start_with(Options::default().config(ENABLED));
    let forms = [
        ("a", "structured", "json"),
        ("other", "structured", "json"),
        ("c", "data", "json"),
        ("d", "data", "json"),
    ];
    let forms = [&forms[..], &[("e", "structured", "original"), ("f", "data", "original")]].concat();
    let subscribe = |&(sub, encoding, accept): &(&str, &str, &str)| {
        let op = json!({"op": "subscribe", "id": 1, "sub": sub, "topic": "room", "encoding": encoding, "accept": accept});
        let mut client = Client::connect(&gateway, BROWSER_OFFER);
        client.send(FINAL | TEXT, op.to_string().as_bytes());
        assert_eq!(client.message().0["op"], "ok");
        let mut plain = Ws::connect(&gateway.address("http"));
        assert_eq!(plain.call(op)["op"], "ok");
        (client, plain)
    };
    let mut subscribers: Vec<_> = forms.iter().map(subscribe).collect();
    // A batch fills the socket's buffer, so that its later events wait. The data of the last differs with `accept`.
    let texts =
        [String::new(), "small".to_owned(), "é".repeat(300), numbers(60_000), numbers(30_000), numbers(900)];
    let event = |text: &String| match text.as_str() {
        "" => json!({"type": "t"}),
        text => json!({"type": "t", "data": text}),
    };
    let mut events: Vec<_> = texts.iter().map(event).collect();
    let form = format!("text={}", "x".repeat(1000));
    events.push(json!({"type": "t", "datacontenttype": "application/x-www-form-urlencoded", "data": form}));
    let publisher = gateway.http().header("Content-Type", "application/cloudevents-batch+json");
    publisher.send_text("POST /v1/topics/room/events", &json!(events).to_string()).expect_status(202);

    let mut payloads = Vec::new();
    for (client, plain) in &mut subscribers {
        for index in 0..events.len() {
            let (first, payload) = client.frame();
            let message = plain.message();
            assert_eq!(decode(first, &payload), message);
            if let Some(text) = texts.get(index).filter(|text| !text.is_empty()) {
                assert_eq!(message.get("event").unwrap_or(&message)["data"], **text);
            }
            if index >= 2 {
                assert!(
                    first & COMPRESSED != 0 && payload.len() < message.to_string().len(),
                    "event {index}"
                );
            }
            if index == 3 {
                payloads.push(payload);
            }
        }
    }
    // The headers differ in length, which would shift the output of separate compressions.
    for pair in [&payloads[..2], &payloads[2..4]] {
        let [first, second] = [0, 1].map(|index| &pair[index][pair[index].len() - (pair[0].len() - 200)..]);
        assert!(first == second, "the subscribers got different blocks");
    }
    assert_eq!(gateway.metric("framegate_cloudevents_ws_encoded_total") as usize, 4 * events.len());
}

/// Encodes data as a final block without compression.
fn final_block(data: &[u8]) -> Vec<u8> {
    let len = u16::try_from(data.len()).expect("a short block");
    [&[1][..], &len.to_le_bytes(), &(!len).to_le_bytes(), data].concat()
}

#[test]
fn message_continues_after_a_final_block() {
    let gateway = Gateway::start_with(Options::default().config(ENABLED));
    let mut plain = Ws::connect(&gateway.address("http"));
    plain.subscribe("s", "room");
    let mut client = Client::connect(&gateway, BROWSER_OFFER);
    // The longer text exceeds the window.
    for count in [100, 20_000] {
        let text = numbers(count).repeat(2);
        let message = publish(count, &text);
        // The second part refers to the first.
        let (first, second) = message.split_at(message.len() - 150);
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(first).and_then(|()| encoder.flush()).expect("compressed");
        encoder.get_mut().clear();
        encoder.write_all(second).expect("compressed");
        let second = encoder.finish().expect("compressed");
        let first: Vec<u8> = first.chunks(50_000).flat_map(final_block).collect();
        client.send(FINAL | COMPRESSED | TEXT, &[first, second, vec![0]].concat());
        assert_eq!(plain.message()["event"]["data"], text);
    }
}

fn numbers(count: usize) -> String {
    (0..count).map(|number| number.to_string()).collect()
}

#[test]
fn invalid_or_oversized_compressed_messages_close_the_connection() {
    let gateway = Gateway::start_with(Options::default().config(ENABLED));
    let welcome = Ws::connect(&gateway.address("http")).call(json!({"op": "hello"}));
    let too_large = vec![b' '; welcome["limits"]["maxMessage"].as_u64().unwrap() as usize * 2];
    for (offer, payload, code) in [
        (BROWSER_OFFER, vec![0xff; 20], 1007),
        (BROWSER_OFFER, compress(b"\xff"), 1007),
        (BROWSER_OFFER, final_block(b" ").repeat(65), 1007),
        // Every five bytes are four empty blocks with fixed codes.
        (BROWSER_OFFER, [[2, 8, 0x20, 0x80, 0].repeat(2000), compress(b"{}")].concat(), 1007),
        (BROWSER_OFFER, compress(&too_large), 1009),
        ("other", compress(b"{}"), 1002),
    ] {
        let mut client = Client::connect(&gateway, offer);
        client.send(FINAL | COMPRESSED | TEXT, &payload);
        assert_eq!(client.close_code(), code);
    }
}

#[test]
fn limit_before_login_applies_to_decompressed_input() {
    let config = format!("{ENABLED}[[auth.tokens]]\nname = 'ann'\ntoken = 'secret'\ntags = ['monitoring']\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let mut client = Client::connect(&gateway, BROWSER_OFFER);
    client.send(FINAL | COMPRESSED | TEXT, &compress(&[b' '; 100_000]));
    assert_eq!(client.close_code(), 1009);
}
