//! The stored form of scopes.

use framegate_broker::{Access, Kind};
use serde_json::{Map, Value};

use super::*;

const FIXTURE: &str = include_str!("../../../../tests/compat/formats/scopes.json");

fn load(json: &str) -> Result<Arc<Identity>, IdentityError> {
    let entries: Map<String, Value> = serde_json::from_str(json).expect("entries by key");
    let identity = Identity::new(Configured::new(["/"]));
    identity.follow_entries(entries.into_iter().map(|(key, value)| (key, value.to_string())).collect())?;
    Ok(identity)
}

#[test]
fn scopes_of_format_1_keep_their_meaning_and_their_bytes() {
    let identity = load(FIXTURE).unwrap();
    for (account, access, kind, object, is_allowed) in [
        ("ann", Access::Read, Kind::Topic, "users.ann.inbox", true),
        ("ann", Access::Read, Kind::Topic, "users.ann.inbox.old", false),
        ("ann", Access::Write, Kind::Queue, "jobs.eu.mail", true),
        ("mailer", Access::Read, Kind::Topic, "emails.eu.welcome", true),
        ("mailer", Access::Read, Kind::Queue, "emails.eu", false),
        ("plain", Access::Read, Kind::Topic, "payroll.orders", true),
    ] {
        let login = identity.principals(account, false).unwrap().remove(0);
        assert_eq!(
            login.check(access, kind, &name(object), &name("/")).is_ok(),
            is_allowed,
            "{account}: {object}"
        );
    }
    let written = identity.directory().stored_entries().unwrap();
    for (key, value) in serde_json::from_str::<Map<String, Value>>(FIXTURE).unwrap() {
        assert!(written.contains(&(key.clone(), value.to_string())), "{key}: {written:?}");
    }
}

#[test]
fn scopes_of_a_later_format_are_not_guessed_at() {
    let error = load(&FIXTURE.replace(r#""version": 1"#, r#""version": 2"#)).unwrap_err().to_string();
    assert!(error.contains("scope format 2 needs a newer framegate"), "{error}");
}
