//! Tokens and key sets in the shapes that the providers document, with the settings of `docs/operations/jwt.md`.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::LazyLock;

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair, KeySize, PublicKeyComponents};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::engine::general_purpose::STANDARD;
use harness::sse::Sse;

use super::*;
use crate::tls::authority::Authority;

/// A signing key, with its modulus and exponent.
static KEY: LazyLock<(EncodingKey, PublicKeyComponents<Vec<u8>>)> = LazyLock::new(|| {
    let pair = KeyPair::generate(KeySize::Rsa2048).expect("a key");
    let der = STANDARD.encode(pair.as_der().expect("PKCS #8").as_ref());
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{der}\n-----END PRIVATE KEY-----\n");
    (EncodingKey::from_rsa_pem(pem.as_bytes()).expect("a PEM key"), pair.public_key().into())
});

fn jwk(members: &Value) -> Value {
    let [n, e] = [&KEY.1.n, &KEY.1.e].map(|bytes| URL_SAFE_NO_PAD.encode(bytes));
    merged(json!({"kty": "RSA", "use": "sig", "alg": "RS256", "kid": "k1", "n": n, "e": e}), members)
}

struct Provider {
    gateway: Gateway,
    header: Value,
    claims: Value,
    _issuer: Receiver,
}

impl Provider {
    fn start(settings: &str, keys: &[Value], header: &Value, claims: &Value) -> Self {
        let issuer = Receiver::start();
        publish_keys(&issuer, keys);
        let now = now_ms() / 1000;
        Self {
            gateway: start(&format!("[auth.jwt]\njwks_url = '{}?appid=1'\n{settings}", issuer.url())),
            header: merged(json!({"alg": "RS256", "typ": "JWT", "kid": "k1"}), header),
            claims: merged(json!({"iat": now, "exp": now + 3600}), claims),
            _issuer: issuer,
        }
    }

    fn token(&self, changes: &Value) -> String {
        sign(&self.header, &merged(self.claims.clone(), changes), &KEY.0, Algorithm::RS256)
    }

    /// Returns the user's name, or the reason for the refusal.
    fn login(&self, changes: &Value) -> String {
        let response = whoami(&self.gateway, &self.token(changes));
        let member = if response.status == 200 { "name" } else { "reason" };
        response.json()[member].as_str().map_or_else(|| response.text(), str::to_owned)
    }

    fn publish<const N: usize>(&self, changes: &Value, topics: [&str; N]) -> [u16; N] {
        topics.map(|topic| {
            self.gateway.http().token(&self.token(changes)).publish_json(topic, &json!(1)).status
        })
    }
}

const DISCOVERY_PATH: &str = "/realms/shop/.well-known/openid-configuration";

/// Serves a discovery document that names `jwks_uri`, and the key set. As a proxy, it answers for every host.
fn publish_discovery(server: &Receiver, jwks_uri: &str) {
    let discovery = json!({"jwks_uri": jwks_uri});
    let keys = json!({"keys": [jwk(&json!({}))]});
    server.react(move |request| {
        let document = match request.path.as_str() {
            DISCOVERY_PATH => &discovery,
            "/certs" => &keys,
            _ => return Reaction::status(if request.method == "CONNECT" { 200 } else { 404 }),
        };
        Reaction::Respond(200, String::new(), document.to_string().into_bytes())
    });
}

/// Starts a server that trusts `issuer`, and returns it with the status of a login.
fn start_and_log_in(issuer: &str, settings: &str) -> (Gateway, u16) {
    let gateway = start(&format!("[auth.jwt]\nissuer = '{issuer}'\naudience = 'framegate'\n{settings}"));
    let header = json!({"alg": "RS256", "kid": "k1"});
    let token = sign(&header, &claims(&json!({"iss": issuer})), &KEY.0, Algorithm::RS256);
    let status = whoami(&gateway, &token).status;
    (gateway, status)
}

#[test]
fn keys_are_discovered_from_the_issuer_or_a_discovery_url() {
    let server = Receiver::start();
    let origin = format!("http://{}", server.address());
    publish_discovery(&server, &format!("{origin}/certs"));
    for (issuer, settings) in [
        (format!("{origin}/realms/shop/"), String::new()),
        ("test".to_owned(), format!("jwks_url = '{origin}{DISCOVERY_PATH}'")),
    ] {
        let (gateway, status) = start_and_log_in(&issuer, &settings);
        assert_eq!(status, 200, "{}", gateway.log());
    }
}

#[test]
fn keys_are_fetched_through_a_proxy_and_without_tls_only_by_choice() {
    let proxy = Receiver::start();
    publish_discovery(&proxy, "http://keycloak.invalid:8080/certs");
    let settings = format!("jwks_proxy = 'http://ann:secret@{}'\n", proxy.address());
    let (gateway, status) = start_and_log_in(&format!("http://{}/realms/shop", proxy.address()), &settings);
    assert_eq!(status, 503);
    harness::wait_until("the remedy", || gateway.log().contains("auth.jwt.jwks_plain_http").then_some(()));

    let settings = format!("{settings}jwks_plain_http = true");
    let (gateway, status) = start_and_log_in("http://keycloak.invalid:8080/realms/shop", &settings);
    assert_eq!(status, 200, "{}", gateway.log());
    let tunnel =
        proxy.requests().into_iter().find(|request| request.path == "keycloak.invalid:8080").unwrap();
    assert!(tunnel.header("proxy-authorization").ends_with(&STANDARD.encode("ann:secret")));
}

/// Reads a request that has no body, and sends `response`.
fn respond(stream: &mut (impl Read + Write), response: &str) -> io::Result<()> {
    for line in BufReader::new(&mut *stream).lines() {
        if line?.is_empty() {
            break;
        }
    }
    stream.write_all(response.as_bytes())?;
    stream.flush()
}

#[test]
fn https_through_a_proxy_checks_the_certificate_of_the_issuer() {
    let dir = tempfile::tempdir().unwrap();
    let [ours, others] = ["ours", "others"].map(|name| Authority::new(dir.path(), name));
    let certificate = ours.certify("issuer");
    let keys = json!({"keys": [jwk(&json!({}))]}).to_string();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    // The proxy is also the issuer, but starts TLS only after it has answered CONNECT.
    std::thread::spawn(move || {
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{keys}", keys.len());
        for mut socket in listener.incoming().map_while(Result::ok) {
            if respond(&mut socket, "HTTP/1.1 200 OK\r\n\r\n").is_ok() {
                // The handshake fails if the server does not trust the certificate.
                let _ = respond(&mut certificate.accept(socket), &response);
            }
        }
    });
    for (authority, expected) in [(ours, 200), (others, 503)] {
        let settings = format!(
            "jwks_url = 'https://{address}/certs'\njwks_proxy = 'http://{address}'\njwks_authority_file = '{}'",
            authority.file.display()
        );
        let (gateway, status) = start_and_log_in("test", &settings);
        assert_eq!(status, expected, "{}", gateway.log());
    }
}

#[test]
fn keycloak_roles_are_read_from_nested_claims() {
    let settings = "issuer = 'https://id.example.org/realms/shop'\naudience = 'my.client'\n\
        user_claim = ['preferred_username', 'sub']\n\
        scope_claim = ['scope', 'realm_access.roles', 'resource_access.my.client.roles', 'authorization.permissions.scopes']\n\
        scope_aliases = { editor = 'write:topic:news write:topic:drafts.{preferred_username}' }";
    // Java's `BigInteger` puts a zero before the modulus.
    let n = URL_SAFE_NO_PAD.encode([&[0], &KEY.1.n[..]].concat());
    let keys =
        [jwk(&json!({"kid": "k0", "use": "enc", "alg": "RSA-OAEP"})), jwk(&json!({"n": n, "x5t#S256": "x"}))];
    let claims = json!({
        "iss": "https://id.example.org/realms/shop", "aud": ["my.client", "account"], "sub": "f1c2", "typ": "Bearer",
        "azp": "web", "preferred_username": "ann", "scope": "openid profile email",
        "realm_access": {"roles": ["offline_access", "editor"]},
        "resource_access": {"my.client": {"roles": ["write:topic:a"]}, "account": {"roles": ["write:topic:c"]}},
        "authorization": {"permissions": [{"rsname": "x"}, {"scopes": ["write:topic:b"]}]},
    });
    let provider = Provider::start(settings, &keys, &json!({}), &claims);
    assert_eq!(provider.login(&json!({})), "jwt:ann");
    let topics = ["news", "drafts.ann", "a", "b", "drafts.bob", "c"];
    assert_eq!(provider.publish(&json!({}), topics), [202, 202, 202, 202, 403, 403]);
    assert_eq!(provider.login(&json!({"preferred_username": null})), "jwt:f1c2");
    assert_eq!(provider.login(&json!({"aud": "account"})), "wrong_audience");
}

#[test]
fn auth0_permissions_and_namespaced_claims_are_read() {
    let settings = "issuer = 'https://shop.eu.auth0.com/'\naudience = 'https://events.example.org'\n\
        scope_claim = ['permissions', 'https://example.org/roles', 'https://example.org/app.groups']\n\
        name_claim = 'https://example.org/name'\n\
        scope_aliases = { 'Team Lead' = ['write:topic:b'], 'read:orders' = 'read:topic:orders' }";
    let claims = json!({
        "iss": "https://shop.eu.auth0.com/", "sub": "auth0|64f1", "azp": "web", "scope": "openid write:topic:d",
        "aud": ["https://events.example.org", "https://shop.eu.auth0.com/userinfo"],
        "permissions": ["write:topic:a", "read:orders"], "https://example.org/roles": ["Team Lead"],
        "https://example.org/app": {"groups": "write:topic:c"},
        "https://example.org/name": format!(" Ann\u{202e}\n {}", "é".repeat(100)),
    });
    let header = json!({"typ": "at+jwt", "oiat": 1_700_000_000, "ver": {"major": 1}, "x5c": "not a list"});
    let provider = Provider::start(settings, &[jwk(&json!({"x5c": ["MIID"], "x5t": "x"}))], &header, &claims);
    assert_eq!(provider.login(&json!({})), "jwt:auth0|64f1");
    assert_eq!(provider.publish(&json!({}), ["a", "b", "c", "d"]), [202, 202, 202, 403]);

    let gateway = &provider.gateway;
    let token = provider.token(&json!({}));
    let stream = Sse::open(&gateway.address("http"), &format!("topic=orders&access_token={token}"), &[]);
    assert_eq!(stream.status, 200);
    let name = harness::wait_until("the subscriber", || {
        let presence = gateway.http().token(&token).fetch("/v1/topics/orders/presence").json();
        presence["users"][0]["name"].as_str().map(str::to_owned)
    });
    assert_eq!(name, format!("Ann {}", "é".repeat(62)));
}

#[test]
fn entra_tokens_of_both_versions_combine_scp_and_roles() {
    let settings = "issuer = ['https://login.microsoftonline.com/{tenantid}/v2.0', 'https://sts.windows.net/t1/']\n\
        audience = ['6e74', 'api://6e74']\nuser_claim = 'oid'\nscope_claim = ['scp', 'roles']\n\
        scope_aliases = { 'Orders.Write' = 'write:topic:a', 'News.Publisher' = 'write:topic:b' }";
    let key = jwk(&json!({
        "alg": null, "x5t": "k1", "x5c": ["MIIC"], "cloud_instance_name": "microsoftonline.com",
        "issuer": "https://login.microsoftonline.com/{tenantid}/v2.0",
    }));
    let claims = json!({
        "iss": "https://login.microsoftonline.com/t1/v2.0", "aud": "6e74", "tid": "t1", "oid": "690a", "sub": "HKZp",
        "nbf": now_ms() / 1000, "ver": "2.0", "scp": "User.Read Orders.Write", "roles": ["News.Publisher"],
    });
    let provider = Provider::start(settings, &[key], &json!({"x5t": "k1"}), &claims);
    assert_eq!(provider.login(&json!({})), "jwt:690a");
    assert_eq!(provider.publish(&json!({}), ["a", "b", "c"]), [202, 202, 403]);
    // Entra ID lists up to 200 groups.
    let groups = Vec::from_iter((0..200).map(|index| format!("{index:036}")));
    assert_eq!(provider.login(&json!({"groups": groups})), "jwt:690a");
    let v1 = json!({"iss": "https://sts.windows.net/t1/", "aud": "api://6e74", "ver": "1.0", "scp": null});
    assert_eq!(provider.publish(&v1, ["a", "b"]), [403, 202]);
    for other in [json!({"tid": "t2"}), json!({"iss": "https://sts.windows.net/t2/", "tid": "t2"})] {
        assert_eq!(provider.login(&other), "wrong_issuer", "{other}");
    }
}

#[test]
fn cognito_access_tokens_are_matched_by_their_client_id() {
    let settings = "issuer = 'https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_x'\n\
        audience = '57cb'\naudience_claim = 'client_id'\nuser_claim = ['username', 'sub']\n\
        scope_claim = ['scope', 'cognito:groups']\nscope_prefix = 'events/'\n\
        scope_aliases = { staff = 'write:topic:b' }";
    let claims = json!({
        "iss": "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_x", "sub": "aaaa-bbbb", "client_id": "57cb",
        "token_use": "access", "version": 2, "username": "ann", "cognito:groups": ["staff"],
        "scope": "aws.cognito.signin.user.admin events/write:topic:a",
    });
    let id = json!({"kid": "1234example+/=", "typ": null});
    let provider = Provider::start(settings, &[jwk(&id)], &id, &claims);
    assert_eq!(provider.login(&json!({})), "jwt:ann");
    assert_eq!(provider.publish(&json!({}), ["a", "b", "c"]), [202, 202, 403]);
    assert_eq!(provider.login(&json!({"client_id": "other", "aud": "57cb"})), "wrong_audience");
    assert_eq!(
        provider.login(&json!({"client_id": null, "aud": "57cb", "token_use": "id"})),
        "missing_claim"
    );
}

#[test]
fn clerk_session_tokens_get_the_default_scopes() {
    let settings = "issuer = 'https://clerk.example.org'\naudience = ['https://example.org', 'http://localhost:5173']\n\
        audience_claim = 'azp'\nscope_claim = 'o.rol'\ndefault_scopes = 'write:topic:users.{sub}.#'\n\
        scope_aliases = { admin = 'write:topic:orgs.{o.id}' }";
    let now = now_ms() as f64 / 1000.0;
    let claims = json!({
        "iss": "https://clerk.example.org", "azp": "http://localhost:5173", "sub": "user_1", "sid": "sess_1", "v": 2,
        "fva": [7, -1], "nbf": now + 2.5, "exp": now + 3600.5, "o": {"id": "org_1", "rol": "admin"},
    });
    let header = json!({"cat": "cl_B7d4PD111AAA", "oiat": 1_700_000_000});
    let provider = Provider::start(settings, &[jwk(&json!({}))], &header, &claims);
    let topics = ["users.user_1", "users.user_1.inbox", "orgs.org_1", "users.user_2", "orgs.org_2"];
    assert_eq!(provider.publish(&json!({}), topics), [202, 202, 202, 403, 403]);
    for wildcard in ["*", "#", "%2A", "x@*"] {
        let statuses = provider.publish(&json!({"sub": wildcard}), ["users.user_2", "users.x"]);
        assert_eq!(statuses, [403, 403], "{wildcard}");
    }
    assert_eq!(provider.publish(&json!({"o": {"rol": "admin"}}), ["users.user_1", "orgs.org_1"]), [202, 403]);
    assert_eq!(provider.login(&json!({"azp": "https://other.example"})), "wrong_audience");
    assert_eq!(provider.login(&json!({"azp": null})), "missing_claim");
}

#[test]
fn invalid_claim_settings_and_aliases_are_named() {
    let dir = tempfile::tempdir().unwrap();
    for (settings, expected) in [
        ("audience_claim = []", "auth.jwt.audience_claim = []: must be set"),
        ("user_claim = 7", "expected a string or a list of strings"),
        (
            "scope_aliases = { team_s = 'read:topics:a' }",
            "auth.jwt.scope_aliases.team_s = \"read:topics:a\": \"read",
        ),
        ("default_scopes = ['read:topic:a', 'admin']", "\"admin\": expected ACCESS:KIND:NAME"),
    ] {
        std::fs::write(dir.path().join("c.toml"), hmac_config(settings)).unwrap();
        let (code, _, errors) = harness::gateway::run(&["--config", "c.toml", "--check"], &[], dir.path());
        assert!(code == Some(2) && errors.contains(expected), "{settings}: {errors}");
    }
}

#[test]
fn a_key_whose_operations_exclude_signatures_verifies_nothing() {
    let operations = [json!(["verify"]), json!([]), json!(["encrypt", "wrapKey"])];
    let keys = [0, 1, 2].map(|index| jwk(&json!({"kid": format!("k{index}"), "key_ops": operations[index]})));
    let settings = "issuer = 'i'\naudience = 'a'";
    let claims = json!({"iss": "i", "aud": "a", "sub": "ann"});
    let mut provider = Provider::start(settings, &keys, &json!({}), &claims);
    let statuses = ["k0", "k1", "k2"].map(|id| {
        provider.header["kid"] = id.into();
        whoami(&provider.gateway, &provider.token(&json!({}))).status
    });
    assert_eq!(statuses, [200, 200, 401]);
}

#[test]
fn ed25519_is_another_name_for_eddsa() {
    let pair = Ed25519KeyPair::generate().unwrap();
    let issuer = Receiver::start();
    let x = URL_SAFE_NO_PAD.encode(pair.public_key());
    publish_keys(&issuer, &[json!({"kty": "OKP", "crv": "Ed25519", "alg": "Ed25519", "x": x})]);
    let gateway = start(&format!("{ISSUER}jwks_url = '{}'", issuer.url()));
    let key = EncodingKey::from_ed_der(pair.to_pkcs8v1().unwrap().as_ref());
    for name in ["Ed25519", "EdDSA"] {
        let token = sign(&json!({"alg": name}), &claims(&json!({})), &key, Algorithm::EdDSA);
        assert_eq!(whoami(&gateway, &token).status, 200, "{name}");
    }
}
