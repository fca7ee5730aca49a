//! Passwords, tokens and revocation.

use framegate_adaptor_api::util::now_ms;
use framegate_broker::{Access, Kind, Revocation};
use framegate_management::identity::{NewToken, TopicPermission};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::*;

#[test]
fn rabbitmq_hashes_verify_and_are_exported_unchanged() {
    for (algorithm, hash) in [
        ("rabbit_password_hashing_sha256", "AQIDBNqPWfLAx13X5LdOjl1zwluJG4uJHJr0NhW9OfRzXA2A"),
        (
            "rabbit_password_hashing_sha512",
            "AQIDBKqkXIpaSih27xeWbDX3+IyqqvKIAQ7vXOt6xrXoG5FbtVVSWevpwp+rDmwhjS8s2L55vhcVi2hlNeyiPWhnVSc=",
        ),
        ("rabbit_password_hashing_md5", "AQIDBAA9mbR4hJU+NcLEn/+xnLw="),
    ] {
        let parsed = PasswordHash::from_rabbitmq(Some(algorithm), hash).unwrap().unwrap();
        assert!(parsed.verify("example") && !parsed.verify("Example") && !parsed.verify(""), "{algorithm}");
        assert_eq!(parsed.to_rabbitmq(), Some((algorithm, hash.to_owned())));
        assert_eq!(PasswordHash::parse(&parsed.encode()), Ok(parsed));
    }
    assert_eq!(PasswordHash::from_rabbitmq(None, ""), Ok(None));
    assert!(PasswordHash::from_rabbitmq(Some("bcrypt"), "").unwrap_err().to_string().contains("\"bcrypt\""));
}

#[tokio::test]
async fn mosquitto_hashes_are_verified_but_only_for_configured_users() {
    let server = Server::secured().await;
    // The first two are from mosquitto_passwd 2.0.11. The third is from libargon2, with the lengths of Mosquitto 2.1.
    let hashes = [
        "$6$HQPnMKEs5ioRuPUl$Q1VIrUaDmPbfcuqYiUG8VXvHJJCSSq7yMVsvSzveXr/VE1GmRspI8vtWBOZm1P7g3im+DTKBLG1cTdIm//30gw==",
        "$7$101$L+kLBgz8PPWYfyqI$D8IWTDAEBGIZtkZpzoSnbrrDk9hTBIhgxLSDOWkKjoY5HybbP9LfM9Ra04FGZBGLZFZwieHctt4ImTS36wX6pw==",
        "$argon2id$v=19$m=64,t=1,p=1$dxWRlZJORxz9CxMEreMPJ3bG/HHUkyd8cojhLfoi8UeXlY4QLxisZKAGebaSaB68LiZTauj/2z+n4b6QG0NPGw$c/1xcRIl6PK7y/W9dg6tf2AKpPbs0tLRuUEhUG54kDMYqUua1lX3A2XT1rleUPTtvrk4MS8P3ZjvggFhGco8hA",
    ];
    for text in hashes {
        let hash = PasswordHash::parse_configured(text).unwrap();
        assert!(hash.verify("secret") && !hash.verify("Secret") && !hash.verify(""), "{text}");
        assert!(PasswordHash::parse(text).is_err(), "{text}");
        assert!(PasswordHash::parse_configured(&text[..text.len() - 4]).is_err(), "{text}");
        let change = Change::PutUser { name: "ann".into(), password: Password::Hash(hash), tags: None };
        assert!(server.refusal(vec![change]).await.contains("invalid password hash"), "{text}");
    }
    for text in [
        hashes[1].replace("$101$", "$0$"),
        hashes[1].replace("$101$", "$1000001$"),
        hashes[2].replace("m=64", "m=4194304"),
    ] {
        assert!(PasswordHash::parse_configured(&text).is_err(), "{text}");
    }
}

#[test]
fn malformed_and_expensive_hashes_are_refused_without_being_quoted() {
    let argon2 = |variant, costs| format!("${variant}$v=19${costs}$c29tZXNhbHQ$c2VjcmV0aGFzaHNlY3JldA");
    assert!(PasswordHash::parse(&argon2("argon2id", "m=64,t=1,p=1")).is_ok());
    for (text, expected) in [
        ("hunter2".to_owned(), "expected the prefix"),
        ("sha256:AQID".to_owned(), "expected 36 bytes"),
        (argon2("argon2i", "m=64,t=1,p=1"), "expected $argon2id$"),
        (argon2("argon2id", "m=4194304,t=1,p=1"), "m=4194304 exceeds"),
        (argon2("argon2id", "m=64,t=1000,p=1"), "t=1000 exceeds"),
        (argon2("argon2id", "m=64,t=1,p=4294967295"), "p=4294967295 exceeds"),
    ] {
        let message = PasswordHash::parse(&text).unwrap_err().to_string();
        assert!(message.contains(expected) && !message.contains(&text), "{message}");
    }
}

#[tokio::test]
async fn new_password_is_hashed_with_argon2_and_verified_only_once() {
    let server = Server::secured().await;
    server.apply(vec![set_password("ann", "first")]).await;
    let hash = server.identity.directory().user("ann").unwrap().password.clone().unwrap();
    assert_eq!((hash.algorithm(), hash.to_rabbitmq()), ("argon2id", None));
    let ann = server.login("ann", "first").await.unwrap();
    assert!(matches!(server.login("ann", "first").now_or_never(), Some(Ok(_))), "no second hash");
    for (user, password) in [("ann", "First"), ("ann", ""), ("nobody", "first"), ("nobody", ""), ("root", "")]
    {
        assert_eq!(server.login(user, password).await.unwrap_err(), LoginError::Refused);
    }

    server.apply(vec![set_password("ann", "first")]).await;
    assert_eq!(ann.revocation("/"), None, "the same password is no change");
    server.apply(vec![set_password("ann", "second")]).await;
    assert_eq!(ann.revocation("/"), Some(Revocation::CredentialsChanged));
    assert!(server.login("ann", "first").await.is_err() && server.login("ann", "second").await.is_ok());
}

#[test]
fn failed_logins_are_slow_for_every_name_but_do_not_hold_up_other_users() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build();
    runtime.unwrap().block_on(async {
        let server = Server::secured().await;
        server
            .apply(vec![
                set_password("ann", "first"),
                set_password("bob", "first"),
                put_user("imported", &[]),
            ])
            .await;
        // While the only blocking thread is occupied, no hash can finish.
        let (release, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        for user in ["ann", "imported", "root", "nobody"] {
            assert!(server.login(user, "wrong").now_or_never().is_none(), "{user}");
        }
        assert!(server.login("root", "secret").await.is_ok(), "valid logins do not wait behind them");
        assert!(server.login("nobody", "wrong").await.is_err(), "an unknown name needs no thread");
        drop(release);

        let flood = std::iter::repeat_n(("ann", "wrong"), 20);
        let logins = flood.chain([("bob", "first")]).map(|(user, password)| server.login(user, password));
        let mut results: FuturesUnordered<_> = logins.collect();
        while results.next().await.expect("a successful login").is_err() {}
        assert!(!results.is_empty(), "bob does not wait for all of ann's failures");
    });
}

#[tokio::test]
async fn only_a_loss_of_access_revokes_a_login() {
    let server = Server::secured().await;
    let restrict_keys = Change::PutTopicPermission {
        user: "ann".into(),
        permission: TopicPermission::new("shop", "amq.topic", "^eu", ".*"),
    };
    let reduced = Some(Revocation::PermissionsReduced);
    for (change, in_shop, elsewhere) in [
        (allow_reading("ann", "shop", ".*"), None, None),
        (put_user("ann", &["monitoring", "administrator"]), None, None),
        (Change::SetMaxConnections { user: "ann".into(), max: Some(0) }, None, None),
        (allow_reading("ann", "shop", "^orders$"), reduced, None),
        (allow_reading("ann", "shop", ""), reduced, None),
        (Change::DeletePermission { user: "ann".into(), vhost: "shop".into() }, reduced, None),
        (restrict_keys, reduced, None),
        (put_user("ann", &[]), reduced, reduced),
        (Change::DeleteVhost { name: "shop".into() }, Some(Revocation::VhostDeleted), None),
        (Change::DeleteUser { name: "ann".into() }, Some(Revocation::Deleted), Some(Revocation::Deleted)),
    ] {
        let delete = || Change::DeleteUser { name: "ann".into() };
        let shop = allow_reading("ann", "shop", "^orders");
        let default = allow_reading("ann", "/", "^news");
        let user = || put_user("ann", &["monitoring"]);
        server.apply(vec![put_vhost("shop"), user(), delete(), user(), shop, default]).await;
        let ann = server.login("ann", "example").await.unwrap();
        server.apply(vec![change.clone()]).await;
        assert_eq!([ann.revocation("shop"), ann.revocation("/")], [in_shop, elsewhere], "{change:?}");
    }

    let root = server.login("root", "secret").await.unwrap();
    server.identity.reconfigure(with_root("secret"));
    assert_eq!(root.revocation("/"), None);
    server.identity.reconfigure(with_root("other"));
    assert_eq!(root.revocation("/"), Some(Revocation::CredentialsChanged));
}

#[tokio::test]
async fn permission_for_a_vhost_overrides_the_one_for_all() {
    let server = Server::secured().await;
    let grants = [allow_reading("ann", "*", ".*"), allow_reading("ann", "shop", r"^(?!secret\.)")];
    server.apply([put_vhost("shop"), put_user("ann", &[])].into_iter().chain(grants).collect()).await;
    let ann = server.login("ann", "example").await.unwrap();
    let copy: Principal = serde_json::from_value(serde_json::to_value(&ann).unwrap()).unwrap();
    for user in [ann, copy] {
        let may = |access, queue, vhost| user.check(access, Kind::Queue, &name(queue), &name(vhost)).is_ok();
        assert!(may(Access::Read, "secret.q", "/") && may(Access::Read, "q", "shop"));
        assert!(!may(Access::Read, "secret.q", "shop") && !may(Access::Write, "q", "shop"));
    }
}

#[tokio::test]
async fn token_carries_its_expiry_until_it_is_deleted() {
    let server = Server::secured().await;
    let root = admin("root");
    let expiring = |at| {
        let mut token = NewToken::new("ci");
        token.expires_at_ms = Some(at);
        server.identity.create_token(&root, token)
    };
    assert!(expiring(1_700_000_000).await.unwrap_err().to_string().contains("expected a future time"));
    let at = now_ms() + 3_600_000;
    let credentials = Credentials::Token(Secret(expiring(at).await.unwrap()));
    assert!(matches!(expiring(at).await, Err(IdentityError::Conflict(_))));
    let login = server.identity.authenticate(&credentials, false).await.unwrap();
    assert_eq!(login.expires_at_ms(), Some(at));

    server.apply(vec![Change::DeleteToken { name: "ci".into() }]).await;
    assert_eq!(login.revocation("/"), Some(Revocation::Deleted));
    assert!(server.identity.authenticate(&credentials, false).await.is_err());
}
