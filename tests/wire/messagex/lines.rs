//! Lines of JSON on the MessageX port.

use std::io::Write as _;
use std::net::Shutdown;

use harness::Gateway;
use harness::messagex::MessageX;
use serde_json::{Value, json};

/// Sends `input`, ends it as `nc -N` does, and returns every line of the output.
fn exchange(gateway: &Gateway, input: &str) -> Vec<Value> {
    let mut client = MessageX::connect_with_lines(&gateway.address("messagex"));
    client.socket().write_all(input.as_bytes()).expect("write");
    client.socket().shutdown(Shutdown::Write).expect("end the input");
    std::iter::from_fn(|| client.read_message().ok()).collect()
}

#[test]
fn each_line_is_one_command_with_an_optional_envelope() {
    let gateway = Gateway::start();
    let ping = r#"{"command":"PING"}"#;
    let publish = r#"{"command":"TOPIC_PUBLISH","payload":{"topic":"t","body":1}}"#;
    let full = r#"{"version":1,"type":"COMMAND","command":"PING","requestId":"1"}"#;
    let largest = format!("{ping}{}", " ".repeat(1_048_576 - ping.len()));
    for (input, expected) in [
        (format!("{full}\n"), json!([["1", null]])),
        (format!("{publish}\r\n\r\n{publish}\n"), json!([["line-1", null], ["line-3", null]])),
        (format!("\u{feff}{publish}\n"), json!([["line-1", null]])),
        (format!("\n {publish}\n"), json!([["line-2", null]])),
        (format!("help\n{publish}\n"), json!([[null, "INVALID_MESSAGE"]])),
        (publish.to_owned(), json!([["line-1", null]])),
        (format!("{{oops\n{ping}\n"), json!([[null, "INVALID_JSON"], ["line-2", null]])),
        ("{\"command\":\"PING\",\"requestId\":7}\n".to_owned(), json!([[7, null]])),
        ("{\"command\":\"STATS\",\"requestId\":7}\n".to_owned(), json!([[7, null]])),
        ("{\"version\":2}\n".to_owned(), json!([["line-1", "UNSUPPORTED_VERSION"]])),
        (format!("{largest}\r\n"), json!([["line-1", null]])),
        (format!("{largest} \n{ping}\n"), json!([[null, "FRAME_TOO_LARGE"]])),
    ] {
        let summarize = |response: &Value| json!([response["requestId"], response["error"]["code"]]);
        assert_eq!(
            exchange(&gateway, &input).iter().map(summarize).collect::<Value>(),
            expected,
            "{input:.200}"
        );
    }
}

#[test]
fn mistaken_line_is_answered_with_advice() {
    let gateway = Gateway::start();
    for (line, advice) in [
        (r#"[{"command":"PING"}]"#, "must start with '{'"),
        ("{", "one object per line"),
        (r#"{"command":"TOPIC_PUBLISH","payload":{"topic":"t","data":1}}"#, "'data' is not known"),
        (r#"{"command":"TOPIC_SUBSCRIBE","topic":"t"}"#, "'topic' belongs in 'payload'"),
        (r#"{"command":"PING","requestID":"1"}"#, "did you mean 'requestId'?"),
        (r#"{"command":"PING","command":"STATS"}"#, "'command' is repeated"),
    ] {
        let responses = Value::from(exchange(&gateway, &format!("{line}\n"))).to_string();
        assert!(responses.contains(advice), "{responses}");
    }
}

#[test]
fn message_with_line_breaks_is_delivered_on_one_line() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect_with_lines(&gateway.address("messagex"));
    client.ok("TOPIC_SUBSCRIBE", json!({"topic": "t"}));
    let body = json!({"text": "a\n".repeat(5000)});
    for text in [format!("{body}"), format!("{body:#}\n")] {
        let headers = [("Content-Type", "application/json")];
        let response = gateway.http().headers(&headers).publish_bytes("t", text.as_bytes());
        assert_eq!((response.status, &client.event()["payload"]["body"]), (202, &body));
    }
    let payload = json!({"topic": "t", "body": 1, "headers": {"a": [1]}, "properties": {"appId": "a"}});
    let command = json!({"version": 1, "type": "COMMAND", "command": "TOPIC_PUBLISH", "requestId": "1", "payload": payload});
    let mut publisher = MessageX::connect(&gateway.address("messagex"));
    publisher.write_frame(format!("{command:#}").as_bytes()).expect("write");
    assert_eq!(client.event()["payload"]["headers"], payload["headers"]);
}
