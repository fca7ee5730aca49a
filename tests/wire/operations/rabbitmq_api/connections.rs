//! What an AMQP session reports to operators, and how they close it.

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Field, args};
use harness::wait_until;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

use super::{Server, column};

fn encode(name: &Value) -> String {
    name.as_str().expect("a name").replace(' ', "%20").replace('>', "%3E")
}

#[test]
fn stuck_consumer_is_found_and_closed_with_a_reason() {
    let server = Server::start();
    let mut client = server.connect("billing");
    client.declare("work");
    client.send_declare(1, "log", DURABLE, &[("x-queue-type", Field::Text("stream"))]);
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_method(1, BASIC_QOS, args().long(0).short(7).octet(0));
    client.expect_method(BASIC_QOS_OK);
    client.consume("log", "reader", 0);
    client.consume("work", "worker", 0);
    client.publish(1, "", "work", 0, NO_PROPERTIES, b"job");
    client.delivery();

    let connection = &server.0.rabbitmq().expect(200, "GET /connections", &Value::Null)[0];
    let peer = client.socket().local_addr().expect("an address");
    let name = json!(format!("{peer} -> {}", server.0.address("amqp")));
    assert_eq!((&connection["name"], &connection["channels"]), (&name, &json!(1)));
    assert_eq!(connection["client_properties"]["capabilities"]["connection.blocked"], true);
    let columns = "number,consumer_count,prefetch_count,messages_unacknowledged,connection_details.name";
    assert_eq!(
        server.0.rabbitmq().expect(
            200,
            &format!("GET /channels/{}%20(1)?columns={columns}", encode(&name)),
            &Value::Null
        ),
        json!({
            "number": 1, "consumer_count": 2, "prefetch_count": 7, "messages_unacknowledged": 1,
            "connection_details": {"name": name},
        })
    );
    assert_eq!(
        column(
            &server.0.rabbitmq().expect(200, "GET /consumers?sort=consumer_tag", &Value::Null),
            "consumer_tag"
        ),
        ["reader", "worker"]
    );
    assert_eq!(server.0.rabbitmq().expect(200, "GET /consumers/%2F", &Value::Null), json!([]));
    let details =
        &server.0.rabbitmq().expect(200, "GET /queues/billing/work", &Value::Null)["consumer_details"];
    assert_eq!(column(details, "consumer_tag"), ["worker"]);
    assert_eq!(details[0]["channel_details"]["connection_name"], name);

    let headers = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q="), ("X-Reason", "stuck")];
    let path = format!("/api/connections/{}", encode(&name));
    assert_eq!(
        server.0.http_on("amqp-http").headers(&headers).send_bytes(&format!("DELETE {path}"), b"").status,
        204
    );
    assert_eq!(client.method().summary(), "connection 320 CONNECTION_FORCED - stuck 0.0");
    wait_until("the requeue", || {
        (server.0.rabbitmq().expect(200, "GET /queues/billing/work", &Value::Null)["messages_ready"] == 1)
            .then_some(())
    });
}

#[test]
fn protocol_errors_are_logged_on_one_line() {
    let server = Server::start();
    let wait_for_line = |text: &str| {
        wait_until(text, || server.0.log().lines().find(|line| line.contains(text)).map(str::to_owned))
    };
    let mut client = server.connect("/");
    client.send_declare(1, "q", 0, &[("x-queue-type", Field::Text("a\nforged"))]);
    client.expect_method(CHANNEL_CLOSE);
    let line = wait_for_line("channel 1 closed with 406 PRECONDITION_FAILED");
    assert!(line.contains("forged") && line.matches("connection=").count() == 1, "{line}");

    let mut client = server.connect("/");
    client.send_declare(1, "slow", 0, &[("x-consumer-timeout", Field::Int(1))]);
    client.expect_method(QUEUE_DECLARE_OK);
    client.publish(1, "", "slow", 0, NO_PROPERTIES, b"");
    client.consume("slow", "c", 0);
    wait_for_line("delivery acknowledgement on channel 1 timed out");

    server.connect("/").send_method(1, CHANNEL_OPEN, args().text(""));
    wait_for_line("connection closed with 504 CHANNEL_ERROR");

    let close = server.log_in("nope", "guest", "guest").method().summary();
    assert_eq!(close, "connection 530 NOT_ALLOWED - vhost nope not found 10.40");
    let line = wait_for_line("vhost 'nope' does not exist");
    assert!(!line.contains("in vhost"), "{line}");
}

#[test]
fn update_secret_accepts_only_a_token_of_the_same_user() {
    const KEY: &str = "an example key of more than thirty-two bytes";
    let server = Server::start_with(&format!(
        "[auth.jwt]\nissuer = 'issuer'\naudience = 'framegate'\n\
         keys = [{{ algorithm = 'HS256', secret = '{KEY}' }}]\n"
    ));
    let token = |subject: &str, padding: usize| {
        let claims = json!({
            "iss": "issuer", "aud": "framegate", "sub": subject, "exp": 4_000_000_000_u64,
            "scope": "configure:queue:q", "padding": "x".repeat(padding),
        });
        jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(KEY.as_bytes()))
            .expect("a token")
    };
    let update = |client: &mut Amqp, token: &str| {
        client.send_method(0, CONNECTION_UPDATE_SECRET, args().long_text(token.as_bytes()).text("refresh"));
    };
    // The first token is close to the limit of 16 KiB.
    let mut client = server.connect_as("/", "", &token("ann", 12_000));
    update(&mut client, &token("ann", 0));
    client.send_declare(1, "q", 0, &[]);
    client.expect_method(CONNECTION_UPDATE_SECRET_OK);
    client.expect_method(QUEUE_DECLARE_OK);
    update(&mut client, &token("bob", 0));
    assert_eq!(client.method().summary(), "connection 530 NOT_ALLOWED - New secret was refused 10.70");
}

#[test]
fn argument_named_like_a_private_key_of_the_json_parser_is_exported_with_a_prefix() {
    const KEY: &str = "$serde_json::private::RawValue";
    let server = Server::start();
    let mut client = server.connect("billing");
    let table = || vec![(KEY, Field::Text("["))];
    client.send_declare(1, "work", DURABLE, &[("note", Field::Table(table()))]);
    client.expect_method(QUEUE_DECLARE_OK);
    let binding = args().short(0).text("work").text("amq.headers").text("").octet(0).table(&table());
    client.send_method(1, QUEUE_BIND, binding);
    client.expect_method(QUEUE_BIND_OK);

    let export = server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null);
    let renamed = format!("_{KEY}");
    assert_eq!(export["queues"][0]["arguments"]["note"][&renamed], "[");
    assert_eq!(export["bindings"][0]["arguments"][&renamed], "[");
}
