//! Validation, atomicity and durability of changes, and the end of anonymous access.

use std::time::Duration;

use framegate_broker::{Follower, Revocation};
use framegate_management::identity::{NewToken, Source};
use framegate_management::internal::JwtRevocation;

use super::*;

#[tokio::test]
async fn invalid_change_names_its_value_and_leaves_the_batch_unapplied() {
    let server = Server::secured().await;
    let queue_type = Some("fast".to_owned());
    for (change, expected) in [
        (allow_reading("ann", "/", "(a"), r#"invalid read pattern "(a""#),
        (allow_reading("ann", "nope", ".*"), r#"vhost "nope" does not exist"#),
        (allow_reading("bob", "/", ".*"), r#"user "bob" does not exist"#),
        (put_user("a\nb", &[]), r#"invalid user name "a\nb": has control characters"#),
        (put_user("jwt:ann", &[]), "the prefix jwt: is reserved"),
        (put_user("bob", &["tag"; 33]), "too many tags"),
        (set_password("bob", &"x".repeat(4097)), "longer than 4096 bytes"),
        (put_user("root", &[]), r#"user "root" is defined in the configuration file"#),
        (Change::DeleteUser { name: "root".into() }, "defined in the configuration file"),
        (Change::DeleteVhost { name: "/".into() }, r#"vhost "/" is defined in the configuration file"#),
        (put_vhost("*"), r#"invalid vhost name "*""#),
        (put_vhost(""), "is empty"),
        (
            Change::PutVhost {
                name: "v".into(),
                description: None,
                tags: None,
                default_queue_type: queue_type,
            },
            r#"invalid default queue type "fast""#,
        ),
    ] {
        let refusal = server.refusal(vec![put_user("ann", &[]), put_vhost("shop"), change]).await;
        assert!(refusal.contains(expected), "{refusal}");
    }
    let too_many = (0..=10_000).map(|n| put_user(&format!("u{n}"), &[])).collect();
    assert!(server.refusal(too_many).await.contains("too many users"));
    let dry_run = server.identity.preview(&admin("root"), vec![put_user("ann", &[])]).await;
    assert!(dry_run.is_ok_and(|(_, after)| after.user("ann").is_some()));
    let directory = server.identity.directory();
    assert_eq!((directory.revision(), directory.users().count(), directory.vhosts().count()), (0, 1, 1));
}

#[tokio::test]
async fn entries_survive_a_restart_and_reach_a_follower() {
    let server = Server::secured().await;
    let changes = || {
        vec![
            put_vhost("shop"),
            put_user("ann", &["monitoring"]),
            allow_reading("ann", "shop", "^orders"),
            Change::SetMaxConnections { user: "ann".into(), max: Some(3) },
            Change::SetClusterName { name: "east".into() },
        ]
    };
    assert_eq!(server.apply(changes()).await[..3], [Outcome::Created; 3]);
    assert_eq!(server.apply(changes()).await[..3], [Outcome::Updated; 3]);
    assert_eq!(server.identity.directory().revision(), 1, "a repeated import writes nothing");
    let secret = server.identity.create_token(&admin("root"), NewToken::new("ci")).await.unwrap();
    let before = server.identity.directory();

    let server = server.restart(with_root("secret")).await;
    let standby = Identity::new(with_root("secret"));
    let mut replica = Identity::replica();
    let mut follower = Follower::new(server.store.clone());
    follower.catch_up().unwrap();
    assert_eq!([(); 2].map(|()| follower.update_replica(&mut replica).unwrap()), [true, false]);
    standby.follow(&replica).unwrap();
    assert!(replica.entries().all(|entry| !String::from_utf8_lossy(&entry.value).contains(&secret)));
    for identity in [&server.identity, &standby] {
        let directory = identity.directory();
        assert_eq!(directory.user("ann"), before.user("ann"));
        let sources: Vec<_> = directory.vhosts().map(|vhost| (vhost.name.as_str(), vhost.source)).collect();
        assert_eq!(sources, [("/", Source::Config), ("shop", Source::Stored)]);
        assert_eq!(directory.cluster_name(), Some("east"));
        let token = identity.authenticate(&Credentials::Token(Secret(secret.clone())), false).await;
        assert_eq!(token.unwrap().name(), &"ci");
    }
    assert_eq!(server.login("ann", "example").await.unwrap().connections_max(), Some(3));
}

#[tokio::test]
async fn revocations_of_format_1_are_read() {
    const STORED: &str = r#"{"/":{"issued_before_ms":2000,"expires_at_ms":9000000000000},"old":{"issued_before_ms":2000,"expires_at_ms":3000}}"#;
    let server = Server::secured().await;
    let store = server.broker.kv_store(&Name::default(), "identity.revocations.1");
    let mut batch = store.batch();
    batch.put("revocation/jwt:ann", STORED.as_bytes());
    store.commit(&Principal::internal(Name::from_static("test")), batch).await.unwrap();

    let server = server.restart(with_root("secret")).await;
    let directory = server.identity.directory();
    let revoked = |at_ms: u64| -> Vec<&str> {
        directory.revoked_vhosts(&admin("jwt:ann").with_issue_time_ms(at_ms)).collect()
    };
    assert_eq!([1999, 2000].map(revoked), [vec!["/"], vec![]]);
    assert_eq!(
        directory.stored_revocations().unwrap(),
        [("revocation/jwt:ann".to_owned(), STORED.to_owned())]
    );
    assert!(directory.stored_entries().unwrap().iter().all(|(key, _)| key == "settings"));
}

#[tokio::test]
async fn revocation_of_a_whole_token_also_names_a_vhost_for_release_0_1_3() {
    let server = Server::secured().await;
    let actor = admin("root");
    let revocation = JwtRevocation::new(&actor, "/", "jwt:ann", Duration::from_secs(3600)).everywhere();
    server.identity.revoke_jwts(revocation).await.unwrap();

    let server = server.restart(with_root("secret")).await;
    let directory = server.identity.directory();
    assert!(directory.is_revoked_everywhere(&admin("jwt:ann").with_issue_time_ms(1)));
    let (_, stored) = &directory.stored_revocations().unwrap()[0];
    let stored: serde_json::Value = serde_json::from_str(stored).unwrap();
    assert!(stored["/"]["issued_before_ms"].is_u64(), "{stored}");
    assert_eq!(stored["*"], stored["/"]);
}

#[tokio::test]
async fn first_user_must_be_an_administrator_and_ends_anonymous_access_for_good() {
    let server = Server::open().await;
    let anonymous = server.identity.authenticate(&Credentials::Anonymous, true).await.unwrap();
    server.apply(vec![put_vhost("shop")]).await;
    assert!(server.refusal(vec![put_user("app", &[])]).await.contains("needs the tag administrator"));
    assert_eq!(anonymous.revocation("/"), None);

    server.apply(vec![put_user("ann", &["administrator"])]).await;
    assert_eq!(anonymous.revocation("/"), Some(Revocation::LoginRequired));
    assert_eq!(server.login("guest", "guest").await.unwrap_err(), LoginError::Refused);
    let delete = || Change::DeleteUser { name: "ann".into() };
    for change in [delete(), put_user("ann", &[]), set_password("ann", "")] {
        assert!(server.refusal(vec![change]).await.contains("last administrator"));
    }

    let server = server.restart(with_root("secret")).await;
    server.apply(vec![delete()]).await;
    let server = server.restart(Configured::new(["/"])).await;
    assert_eq!(server.identity.directory().users().count(), 0);
    let refusal = server.identity.authenticate(&Credentials::Anonymous, true).await;
    assert_eq!(refusal.unwrap_err(), LoginError::Required);
}

#[tokio::test]
async fn built_in_guest_is_stored_with_the_first_user_that_it_creates() {
    let server = Server::open().await;
    let built_in = server.login("guest", "guest").await.unwrap();
    server.apply_as("guest", vec![put_user("app", &[])]).await.unwrap();
    assert_eq!(built_in.revocation("/"), None);
    let guest = server.login("guest", "guest").await.unwrap();
    assert!(guest.has_tag("administrator") && guest.may_enter("/"));
    assert!(guest.allows_peer([127, 0, 0, 1].into()) && !guest.allows_peer([192, 0, 2, 1].into()));
    assert!(!server.identity.allows_anonymous());
}

#[tokio::test]
async fn stored_user_can_be_deleted_while_the_configuration_hides_it() {
    let server = Server::open().await;
    server.apply(vec![put_user("root", &["administrator"])]).await;
    server.identity.reconfigure(with_root("secret"));
    assert!(server.login("root", "example").await.is_err());
    server.apply(vec![Change::DeleteUser { name: "root".into() }]).await;
    assert!(server.login("root", "secret").await.is_ok());
    server.identity.reconfigure(Configured::new(["/"]));
    assert!(server.login("root", "example").await.is_err());
}
