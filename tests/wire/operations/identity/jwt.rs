//! Logins with JSON Web Tokens.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _,
};
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_adaptor_api::util::now_ms;
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::websocket::Ws;
use jsonwebtoken::{Algorithm, EncodingKey, Header};

use super::*;
use crate::tls::authority::write_pem;

const ISSUER: &str = "[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\n";
const SECRET: &str = "a-secret-that-has-at-least-32-bytes";

pub(super) fn hmac_config() -> String {
    format!("{ISSUER}keys = [{{ algorithm = 'HS256', secret = '{SECRET}' }}]\n")
}

/// Returns valid claims with `changes` applied. A null value removes a claim.
fn claims(changes: Value) -> Value {
    let mut claims = json!({"iss": "test", "aud": "framegate", "sub": "ann", "exp": now_ms() / 1000 + 3600});
    let map = claims.as_object_mut().expect("an object");
    map.extend(changes.as_object().expect("an object").clone());
    map.retain(|_, value| !value.is_null());
    claims
}

fn sign(algorithm: Algorithm, secret: &[u8], claims: &Value) -> String {
    jsonwebtoken::encode(&Header::new(algorithm), claims, &EncodingKey::from_secret(secret)).expect("a token")
}

pub(super) fn token(changes: Value) -> String {
    sign(Algorithm::HS256, SECRET.as_bytes(), &claims(changes))
}

fn accepts(gateway: &Gateway, token: &str) -> bool {
    is_accepted(gateway, &format!("Bearer {token}"))
}

struct SigningKey(&'static str, EcdsaKeyPair);

impl SigningKey {
    fn new(id: &'static str) -> Self {
        Self(id, EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key"))
    }

    fn token(&self) -> String {
        let header = Header { kid: Some(self.0.to_owned()), ..Header::new(Algorithm::ES256) };
        let key = EncodingKey::from_ec_der(self.1.to_pkcs8v1().expect("PKCS #8").as_ref());
        jsonwebtoken::encode(&header, &claims(json!({"scope": "read:vhost:/"})), &key).expect("a token")
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.1.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
        json!({"kty": "EC", "crv": "P-256", "kid": self.0, "x": x, "y": y})
    }
}

fn publish_keys(issuer: &Receiver, keys: &[Value]) {
    let body = json!({"keys": keys}).to_string().into_bytes();
    issuer.react(move |_| Reaction::Respond(200, String::new(), body.clone()));
}

fn session(gateway: &Gateway, token: &str) -> MessageX {
    log_in(gateway, "ignored", token, "/")
}

#[test]
fn invalid_tokens_are_refused() {
    let gateway = start(&hmac_config());
    let now = now_ms() / 1000;
    assert!(
        accepts(&gateway, &token(json!({}))) && accepts(&gateway, &token(json!({"aud": ["a", "framegate"]})))
    );
    for changes in [
        json!({"exp": now - 1}),
        json!({"exp": null}),
        json!({"exp": "never"}),
        json!({"nbf": now + 3000}),
        json!({"aud": "other"}),
        json!({"aud": []}),
        json!({"aud": null}),
        json!({"iss": "other"}),
        json!({"iss": null}),
        json!({"sub": null}),
        json!({"sub": "a\nb"}),
        json!({"scope": "tag:t ".repeat(1025)}),
        json!({"padding": "x".repeat(16_384)}),
    ] {
        assert!(!accepts(&gateway, &token(changes.clone())), "{changes}");
    }
    let valid = claims(json!({}));
    let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let signature = token(json!({"sub": "bob"})).rsplit('.').next().unwrap().to_owned();
    for forged in [
        format!("{}.{}.", encode(&json!({"alg": "none"})), encode(&valid)),
        format!("{}.{}.", encode(&json!({"alg": "HS256"})), encode(&valid)),
        format!("{}.{}.{signature}", encode(&json!({"typ": "JWT", "alg": "HS256"})), encode(&valid)),
        sign(Algorithm::HS512, SECRET.as_bytes(), &valid),
        sign(Algorithm::HS256, b"another-secret-of-at-least-32-bytes", &valid),
        SigningKey::new("k").token(),
    ] {
        assert!(!accepts(&gateway, &forged) && !is_accepted(&gateway, &basic("ann", &forged)), "{forged}");
    }
    gateway.admin().authorization(ROOT).put("/users/tiger", json!({"password": "eye.of.tiger"}));
    assert!(is_accepted(&gateway, &basic("tiger", "eye.of.tiger")), "a password with two dots is no JWT");
    let log = gateway.log();
    assert!(log.contains("JWT refused: its audience is not") && !log.contains("eyJ"), "{log}");
}

#[test]
fn browser_token_reaches_only_its_topic() {
    let gateway = start(&hmac_config());
    let token = token(json!({"scope": "openid read:topic:orders.eu"}));
    let address = gateway.address("http");
    let credential = format!("access_token={token}");
    let open = |query: &str| {
        Sse::open(&address, &format!("{query}&{credential}"), &[("Origin", "https://a.example")])
    };
    gateway.admin().authorization(ROOT).post("/queues", json!({"name": "orders.eu"}));
    for query in ["topic=orders.us", "topic=ordersxeu", "topic=orders.eu.x", "queue=orders.eu&ack=auto"] {
        assert_eq!(open(query).status, 403, "{query}");
    }
    let bearer = format!("Bearer {token}");
    assert_eq!(
        gateway.http().authorization(&bearer).send("POST /v1/topics/orders.eu/events", &json!(1)).status,
        403
    );

    let mut stream = open("topic=orders.*");
    let mut socket = Ws::connect(&address);
    socket.call(json!({"op": "hello", "token": token}));
    socket.subscribe("s", "orders.eu");
    for region in ["us", "eu"] {
        gateway
            .http()
            .authorization(ROOT)
            .post(&format!("/v1/topics/orders.{region}/events"), json!(format!("in-{region}")));
    }
    let first = std::iter::repeat_with(|| stream.next_event().data).find(|data| data.contains("in-"));
    assert!(first.unwrap().contains("in-eu") && socket.message().to_string().contains("in-eu"));
}

#[test]
fn scopes_select_vhosts_kinds_and_names() {
    let config = hmac_config() + "scope_claim = 'permissions'\nscope_prefix = 'fg.'\n";
    let gateway = start(&format!("vhosts = ['/', 'shop', 'other']\n{config}"));
    let scopes = [
        "fg.configure:queue:jobs.*@shop",
        "fg.configure:queue:a%20b%2A@*",
        "fg.configure:topic:news@shop",
        "fg.configure:vhost:other",
        "configure:vhost:shop",
        "fg.tag:monitoring",
    ];
    let token = token(json!({"permissions": scopes}));
    for (vhost, queue, is_allowed) in [
        ("shop", "jobs.mail", true),
        ("shop", "jobs", false),
        ("shop", "news", false),
        ("shop", "a b*", true),
        ("/", "a b*", true),
        ("/", "a bc", false),
        ("/", "jobs.mail", false),
        ("other", "anything", true),
    ] {
        let declared = log_in(&gateway, "any", &token, vhost).call("QUEUE_DECLARE", json!({"name": queue}));
        assert_eq!(declared.is_ok(), is_allowed, "{queue} in {vhost}");
    }
    let me = gateway.admin().token(&token).fetch("/whoami").json();
    assert_eq!([&me["name"], &me["tags"]], [&json!("jwt:ann"), &json!(["monitoring"])]);
}

#[test]
fn connection_ends_when_its_token_expires() {
    let gateway = start(&hmac_config());
    // A slow machine may miss a token's lifetime, so each attempt gets a longer one.
    let attempts = (0..8).map(|n| {
        let token = token(json!({"exp": now_ms() / 1000 + (2 << n), "scope": "read:vhost:/"}));
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.call("AUTH", json!({"token": token})).ok().map(|_| (client, token))
    });
    let (client, token) = attempts.flatten().next().expect("a login");
    assert_closed(client, "the token has expired");
    wait_until("the refusal", || (!accepts(&gateway, &token)).then_some(()));
}

/// Asserts that the verification itself refuses a token, and not the later check of a login.
fn assert_refused_for(gateway: &Gateway, token: &str, cause: &str) {
    let response = gateway.http().token(token).send("POST /v1/topics/t/events", &json!(1));
    assert!(response.status == 401 && response.text().contains(cause), "{}", response.text());
}

#[test]
fn cached_token_follows_new_vhosts_and_settings() {
    let config = hmac_config() + "scope_prefix = 'rabbitmq.'\n";
    let gateway = start(&config);
    let token = token(json!({"scope": "rabbitmq.write:prod-*/*"}));
    let route = "POST /v1/topics/t/events?vhost=prod-eu";
    let publish = || gateway.http().token(&token).send(route, &json!(1)).status;
    assert_eq!([publish(), publish()], [403, 403]);
    gateway.admin().authorization(ROOT).put("/vhosts/prod-eu", json!({}));
    assert_eq!([publish(), publish()], [202, 202]);
    reload(&gateway, &with_root(&config.replace("audience = 'framegate'", "audience = 'other'")));
    assert_refused_for(&gateway, &token, "its audience is not");
}

#[test]
fn public_key_is_rotated_by_reload_and_is_no_hmac_secret() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(SigningKey::new);
    let config = |keys: &[&SigningKey]| {
        let entries = keys.iter().map(|SigningKey(id, key)| {
            write_pem(&dir.path().join(id), "PUBLIC KEY", key.public_key().as_der().unwrap().as_ref());
            format!("[[auth.jwt.keys]]\nalgorithm = 'ES256'\npublic_key_file = {:?}\n", dir.path().join(id))
        });
        ISSUER.to_owned() + &entries.collect::<String>()
    };
    let gateway = Gateway::start_with(Options::default().config(&config(&[&old])));
    let pem = std::fs::read(dir.path().join("old")).unwrap();
    assert!(!accepts(&gateway, &sign(Algorithm::HS256, &pem, &claims(json!({})))));
    assert!(!accepts(&gateway, &new.token()) && !is_accepted(&gateway, ""));
    let withdrawn = session(&gateway, &old.token());

    reload(&gateway, &config(&[&old, &new]));
    let mut kept = session(&gateway, &new.token());
    reload(&gateway, &config(&[&new]));
    assert_closed(withdrawn, "the credentials were changed");
    kept.ok("PING", json!({}));
    assert!(!accepts(&gateway, &old.token()));
}

#[test]
fn published_keys_are_cached_followed_and_kept_during_an_outage() {
    let issuer = Receiver::start();
    let [old, new] = ["old", "new"].map(SigningKey::new);
    let symmetric = json!({"kty": "oct", "alg": "HS256", "k": URL_SAFE_NO_PAD.encode(SECRET)});
    publish_keys(&issuer, &[old.jwk(), symmetric, json!({"kty": "unknown"})]);
    let started = std::time::Instant::now();
    let gateway = start(&format!("{ISSUER}jwks_url = '{}'\njwks_refresh_ms = 1000\n", issuer.url()));
    wait_until("the first fetch", || accepts(&gateway, &old.token()).then_some(()));
    let withdrawn = session(&gateway, &old.token());
    let bearer = format!("Bearer {}", new.token());
    wait_until("a fetch that lacks the new key", || {
        (gateway.admin().authorization(&bearer).fetch("/whoami").status == 401).then_some(())
    });
    for _ in 0..20 {
        assert!(!accepts(&gateway, &new.token()) && !accepts(&gateway, &token(json!({}))));
    }
    let fetches = issuer.requests().len() as u64;
    assert!(fetches <= started.elapsed().as_secs() + 1, "{fetches} fetches");

    issuer.react(|_| Reaction::Endless(200));
    wait_until("the failure", || gateway.log().contains("cannot fetch the JWT keys").then_some(()));
    let cached = old.token();
    assert!(accepts(&gateway, &cached));
    publish_keys(&issuer, &[new.jwk()]);
    assert_closed(withdrawn, "the credentials were changed");
    assert_refused_for(&gateway, &cached, "no key has its algorithm");
    assert!(accepts(&gateway, &new.token()) && !accepts(&gateway, &old.token()));
}

#[test]
fn every_reload_fetches_the_key_set_at_once() {
    let issuer = Receiver::start();
    let key = SigningKey::new("key");
    let gateway = start(&hmac_config());
    let config = with_root(&format!("{}jwks_url = '{}'\n", hmac_config(), issuer.url()));
    publish_keys(&issuer, &[key.jwk()]);
    let started = std::time::Instant::now();
    for fetches in 0..10 {
        reload(&gateway, &config);
        wait_until("the fetch", || (issuer.requests().len() > fetches).then_some(()));
    }
    // Waiting for the periodic check would take 10 s per reload.
    assert!(started.elapsed().as_secs() < 80, "{:?}", started.elapsed());

    let withdrawn = session(&gateway, &key.token());
    publish_keys(&issuer, &[]);
    reload(&gateway, &config);
    assert_closed(withdrawn, "the credentials were changed");
}

#[test]
fn invalid_settings_are_named_and_secrets_are_masked() {
    let key = |fields: &str| format!("{ISSUER}keys = [{{ {fields} }}]");
    for (config, expected) in [
        ("[auth.jwt]\nissuer = 'test'".to_owned(), "auth.jwt.audience"),
        (with_root(&hmac_config()).replace("'root'", "'jwt:ann'"), "reserves the prefix jwt:"),
        (ISSUER.to_owned(), "add a key, or set jwks_url"),
        (format!("{ISSUER}jwks_url = 'http://id.example/keys'"), "expected an https URL"),
        (ISSUER.replace("test", "http://id.example"), "auth.jwt.jwks_plain_http"),
        (ISSUER.replace("test", "https://id.example/{tenantid}"), "without placeholders"),
        (
            format!(
                "{ISSUER}jwks_url = 'https://id.example'\njwks_proxy = 'socks5://a:hunter2@proxy.example:1'"
            ),
            "expected http://[USER",
        ),
        (format!("{}jwks_proxy = 'http://a:hunter2@proxy.example:1'", hmac_config()), "needs jwks_url"),
        (key("algorithm = 'none'"), "algorithm = \"none\": expected HS256"),
        (key("algorithm = 'HS256', secret = 'hunter2'"), "at least 32 bytes"),
        (key("algorithm = 'RS256', secret = 'hunter2'"), "needs public_key_file"),
        (key("algorithm = 'RS256', public_key_file = 'c.toml'"), "is not a PEM-encoded public key for RS256"),
    ] {
        let (passed, output) = check(&config);
        assert!(!passed && output.contains(expected) && !output.contains("hunter2"), "{output}");
    }
    let (passed, output) = check(&hmac_config());
    assert!(passed && !output.contains(SECRET), "{output}");
}

#[test]
fn a_public_key_on_the_wrong_curve_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("public.pem");
    let p256 = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let p384 = &ECDSA_P384_SHA384_FIXED_SIGNING;
    for (curve, algorithm, fits) in
        [(p256, "ES256", true), (p256, "es384", false), (p384, "ES256", false), (p384, "ES384", true)]
    {
        let pair = EcdsaKeyPair::generate(curve).unwrap();
        write_pem(&file, "PUBLIC KEY", pair.public_key().as_der().unwrap().as_ref());
        let (passed, output) =
            check(&format!("{ISSUER}keys = [{{ algorithm = '{algorithm}', public_key_file = {file:?} }}]"));
        assert_eq!((passed, output.contains("has the wrong curve")), (fits, !fits), "{output}");
    }
}
