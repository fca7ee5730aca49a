//! Logins of the users and tokens of the configuration.

use framegate_adaptor_api::session::Secret;
use framegate_broker::{Access, Kind, Name};
use futures_util::FutureExt as _;

use super::*;
use crate::config::{AuthSection, Config, ConfigError, Flags, Origins, SecretText, UserSection, load};

fn logins(auth: &AuthSection, origins: &Origins) -> Result<Logins, ConfigError> {
    AuthSettings::load(auth, &["/".to_owned()], origins).map(|settings| Logins::new(settings, None))
}

fn table(auth: &str) -> Logins {
    let env = [("FRAMEGATE_AUTH__USERS".to_owned(), auth.to_owned())];
    let env = env.into_iter().filter(|(_, v)| !v.is_empty());
    let (config, origins): (Config, _) = load(None, env, &Flags::default()).expect("a configuration");
    logins(&config.auth, &origins).expect("a table")
}

impl Logins {
    fn check(&self, credentials: &Credentials, anonymous: bool) -> Result<Principal, LoginError> {
        self.authenticate(credentials, anonymous).now_or_never().expect("no wait without Argon2")
    }
}

fn password(user: &str, password: &str) -> Credentials {
    Credentials::Password { user: user.to_owned(), password: Secret(password.to_owned()) }
}

fn token(text: &str) -> Credentials {
    Credentials::Token(Secret(text.to_owned()))
}

const ANN: &str = r#"[{ name = "ann", password = "pw", tags = ["monitoring"], permissions = [
    { vhost = "/", write = "orders\\..*", read = ".*" },
] }]"#;

#[test]
fn guest_and_anonymous_log_in_when_no_credentials_are_configured() {
    let table = table("");
    assert_eq!(table.check(&password("guest", "guest"), true).expect("login succeeds").name(), &"guest");
    assert_eq!(table.check(&Credentials::Anonymous, true).expect("login succeeds").name(), &"anonymous");
    assert_eq!(
        table.check(&password("guest", "guest"), false).expect_err("login fails"),
        LoginError::Refused
    );
    assert_eq!(table.check(&Credentials::Anonymous, false).expect_err("login fails"), LoginError::Required);
    assert_eq!(table.check(&password("root", "guest"), true).expect_err("login fails"), LoginError::Refused);
    assert_eq!(table.check(&token(""), true).expect_err("login fails"), LoginError::Refused);
}

#[test]
fn guest_is_unknown_once_users_are_configured() {
    let table = table(ANN);
    assert!(table.has_credentials());
    assert_eq!(table.check(&password("guest", "guest"), true).expect_err("login fails"), LoginError::Refused);
}

#[test]
fn only_the_exact_user_and_password_are_accepted() {
    let table = table(ANN);
    assert!(table.check(&password("ann", "pw"), false).is_ok());
    for (user, wrong) in
        [("ann", "p"), ("ann", "pwx"), ("ann", ""), ("bob", "pw"), ("", "pw"), ("ann", "pw\0")]
    {
        assert!(table.check(&password(user, wrong), false).is_err(), "{user} {wrong}");
    }
}

#[test]
fn certificate_logs_in_the_matching_user_without_a_password() {
    let user = |name: &str, password: &str| UserSection {
        name: name.to_owned(),
        password: SecretText(password.to_owned()),
        ..UserSection::default()
    };
    let auth = AuthSection { users: vec![user("ann", "pw"), user("CN=shop", "")], ..AuthSection::default() };
    let table = logins(&auth, &Origins::default()).expect("a table");
    let login_as = |name: &str| table.check(&Credentials::Certificate(name.to_owned()), true);
    assert_eq!(login_as("CN=shop").expect("login succeeds").name(), &"CN=shop");
    assert_eq!(login_as("ann").expect("login succeeds").name(), &"ann");
    assert_eq!(login_as("CN=sho").expect_err("login fails"), LoginError::Refused);
    assert_eq!(login_as("").expect_err("login fails"), LoginError::Refused);
    assert!(table.check(&password("CN=shop", ""), true).is_err(), "an empty password must be rejected");
}

#[test]
fn certificate_without_a_user_has_the_shared_rules_until_they_change() {
    let auth = |rule: &str| AuthSection {
        any_certificate: true,
        topic_rules: vec![rule.to_owned()],
        ..AuthSection::default()
    };
    let table = logins(&auth("read {username}.#"), &Origins::default()).expect("a table");
    let login_as = |name: &str| table.check(&Credentials::Certificate(name.to_owned()), true);
    let plug = login_as("hall plug").expect("login succeeds");
    assert_eq!(["hall plug.a", "lamp.a"].map(|topic| plug.may_receive(topic, "/")), [true, false]);
    assert!(login_as("jwt:ann").is_err() && table.check(&password("hall plug", ""), true).is_err());

    let restored = table.restore_login(&plug.login_reference().expect("a reference")).expect("a login");
    assert_eq!((restored.name(), restored.revocation("/")), (plug.name(), None));
    assert!(!table.identity().directory().is_ownerless("hall plug", plug.account()));
    table.reconfigure(
        AuthSettings::load(&auth("deny"), &["/".to_owned()], &Origins::default()).expect("settings"),
    );
    assert_eq!(plug.revocation("/"), Some(Revocation::PermissionsReduced));
}

#[test]
fn patterns_match_the_whole_name_and_nothing_is_allowed_by_default() {
    let ann = table(ANN).check(&password("ann", "pw"), false).expect("login succeeds");
    let vhost = Name::from_static("/");
    let is_allowed =
        |access, name: &'static str| ann.check(access, Kind::Queue, &Name::from_static(name), &vhost).is_ok();
    assert!(is_allowed(Access::Write, "orders.new"));
    assert!(!is_allowed(Access::Write, "my.orders.new"));
    assert!(is_allowed(Access::Read, "anything"));
    assert!(!is_allowed(Access::Configure, "orders.new"));
    assert!(ann.has_tag("monitoring") && !ann.has_tag("administrator"));
    assert!(!ann.may_enter("other"));
}

#[test]
fn tokens_can_come_from_a_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("token");
    std::fs::write(&path, "s3cret\nignored\n").expect("write");
    let value = format!("[{{ name = \"ci\", token_file = {path:?}, tags = [\"administrator\"] }}]");
    let env = [("FRAMEGATE_AUTH__TOKENS".to_owned(), value)];
    let (config, origins) = load(None, env, &Flags::default()).expect("a configuration");
    let table = logins(&config.auth, &origins).expect("a table");
    assert_eq!(table.check(&token("s3cret"), false).expect("login succeeds").name(), &"ci");
    assert!(table.check(&token("s3cret\n"), false).is_err());
    std::fs::remove_file(&path).expect("remove");
    let message = logins(&config.auth, &origins).err().expect("refused").to_string();
    assert!(message.contains("auth.tokens[0].token_file") && message.contains("cannot be read"), "{message}");
}
