//! Imported webhooks and their secrets.

use harness::client::column;
use harness::receiver::Receiver;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::{CONFIG, admin, start};

const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

#[test]
fn a_webhook_of_an_imported_token_delivers_after_a_start_and_keeps_its_secrets_through_a_file_without_them() {
    let receiver = Receiver::start();
    let source = start();
    let token = admin(&source).post("/tokens", json!({"name": "app", "scopes": ["read:topic:t@billing"]}));
    let webhook = json!({
        "id": "w", "config": {"topic": "t"}, "sink": format!("{}?key=hidden", receiver.url()), "secret": SECRET,
        "sinkcredential": {"credentialtype": "ACCESSTOKEN", "accesstoken": "hidden"},
    });
    source
        .http()
        .token(token["token"].as_str().expect("a token"))
        .post("/v1/subscriptions?vhost=billing", webhook);
    let path = source.home().join("definitions.json");
    std::fs::write(&path, admin(&source).get("/definitions?secrets=true").to_string()).expect("a file");
    let args = vec!["--definitions".to_owned(), path.display().to_string()];
    let copy = Gateway::start_with(Options { args, ..Options::default().config(CONFIG) });

    let mut public = admin(&source).get("/definitions");
    assert!(!public.to_string().contains("hidden"), "{public}");
    public["framegate_webhooks"][0]["maxInflight"] = 3.into();
    let changes = admin(&copy).post("/definitions", public.clone())["changes"].take();
    assert_eq!(column(&changes, "name"), json!(["w"]));
    assert_eq!(column(&changes[0]["differences"], "setting"), json!(["maxInflight"]));
    assert_eq!(admin(&copy).get("/definitions?secrets=true")["framegate_webhooks"][0]["secret"], SECRET);
    copy.http().token("root").post("/v1/topics/t/events?vhost=billing", json!(1));
    assert_eq!(receiver.post().header("authorization"), "Bearer hidden");

    let edited = |member: &str, value: Value| {
        let mut entry = public["framegate_webhooks"][0].clone();
        entry[member] = value;
        json!({"framegate_webhooks": [entry]})
    };
    let mut unsigned = edited("id", json!("new"));
    unsigned["framegate_webhooks"][0]["secret"].take();
    for (file, expected) in [
        (edited("id", json!("new")), "webhook 'new' in vhost 'billing': the file omits secret"),
        (unsigned, "the file omits secret"),
        (
            edited("protocolsettings", json!({"headers": {"x-key": "***"}})),
            "omits protocolsettings/headers/x-key",
        ),
        (edited("config", json!({"topic": "u"})), r#"cannot change config.topic from "t" to "u""#),
        (edited("sink", json!("http://127.0.0.1:1/other?***")), "the file omits sink"),
        (edited("owner", json!("root")), "cannot change owner"),
        (edited("maxInflite", json!(1)), "unknown field `maxInflite`"),
    ] {
        admin(&copy).fails("POST /definitions", file, 400, expected);
    }

    // A later token of this name must not get the webhook of the deleted one.
    admin(&source).delete("/tokens/app");
    admin(&source).post("/tokens", json!({"name": "app", "scopes": ["read:topic:t@billing"]}));
    assert_eq!(admin(&source).get("/definitions")["framegate_webhooks"][0]["paused"], true);
    let mut orphan = admin(&copy).get("/definitions?vhost=billing&secrets=true");
    orphan["framegate_webhooks"][0]["owner"] = "nobody".into();
    let report = admin(&copy).post("/definitions?vhost=%2F", orphan);
    assert!(report["warnings"].to_string().contains("the token 'nobody' does not exist"), "{report}");
}
