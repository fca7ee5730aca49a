//! Applies steps to a real server, and turns the model's logins into credentials.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use harness::receiver::{Reaction, Receiver};
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options};
use jsonwebtoken::{EncodingKey, Header, get_current_timestamp};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::logins::{
    Account, Definition, Grant, IssuedAt, Jwt, Login, MODERATED, Scopes, TOPICS, Topics, VHOSTS, Vhost,
};
use super::rules::Model;
use super::steps::{Revoker, Step};
use crate::operations::identity::reload;
use crate::tls::authority::{self, Authority, CertificateFiles, TlsStream, tls_setting};

/// Half of this exceeds the stored sessions and open MQTT connections that the other steps need.
pub(super) const SESSIONS_MAX: usize = 140;

const SETTINGS: &str = "
vhosts = ['/', 'other']
[listeners]
mqtt = { addr = '127.0.0.1:0', anonymous_user = 'AnonymousUser' }
stomp = { addr = '127.0.0.1:0', anonymous_user = 'AnonymousUser' }
messagex.anonymous_user = 'AnonymousUser'
[protocols.amqp]
login_refusal_delay_ms = 0
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ['127.0.0.1']
[[auth.tokens]]
name = 'root'
token = 'root'
tags = ['administrator']
permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]
[[auth.tokens]]
name = 'moderator'
token = 'moderator'
tags = ['revoker']
permissions = [{ vhost = '*', read = '.*' }]
";

pub(super) enum Credentials {
    None,
    Password { user: String, password: String },
    Token(String),
    Certificate,
}

pub(super) struct Server {
    /// Empty only during a restart.
    gateway: Option<Gateway>,
    /// The part of the configuration that no step changes.
    settings: String,
    authority: Authority,
    certificate: CertificateFiles,
    /// The secrets that the server has generated for the stored tokens, by their number.
    stored_tokens: BTreeMap<usize, String>,
    /// The signed tokens, by their serial number.
    jwts: Vec<String>,
    /// The claims with which the login service answers each password or token.
    service_logins: Arc<Mutex<BTreeMap<String, Value>>>,
    _service: Receiver,
    _certificates: TempDir,
}

impl Server {
    pub(super) fn start(model: &Model) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let authority = Authority::new(directory.path(), "ours");
        let tls = tls_setting(&authority.certify("server"), Some(&authority.file));
        let service_logins = Arc::default();
        let service = start_login_service(Arc::clone(&service_logins));
        let url = service.url();
        let settings = format!(
            "{SETTINGS}[protocols.mqtt]\nsessions_max = {SESSIONS_MAX}\n\
             [listeners.mqtts]\naddr = '127.0.0.1:0'\ntls = {tls}\n\
             [auth.http]\nurl = '{url}'\nallow_administrator = true\n"
        );
        let options = Options::default().config(&configuration(&settings, model));
        let server = Self {
            gateway: Some(Gateway::start_with(options)),
            settings,
            certificate: authority.certify(&Account::Certificate.name()),
            authority,
            stored_tokens: BTreeMap::new(),
            jwts: Vec::new(),
            service_logins,
            _service: service,
            _certificates: directory,
        };
        for vhost in VHOSTS {
            for topic in TOPICS {
                server
                    .gateway()
                    .admin()
                    .token("root")
                    .post(&format!("/topics?vhost={vhost}"), json!({"name": topic}));
                // The first poll creates the consumer group.
                server
                    .gateway()
                    .http()
                    .token("root")
                    .get(&format!("/v1/topics/{topic}/events?group=g&vhost={vhost}"));
            }
        }
        server
    }

    pub(super) fn address(&self, listener: &str) -> String {
        self.gateway().address(listener)
    }

    pub(super) fn gateway(&self) -> &Gateway {
        self.gateway.as_ref().expect("a running server")
    }

    /// Connects to the listener `mqtts` with the client certificate.
    pub(super) fn connect_with_certificate(&self) -> TlsStream {
        let stream = authority::connect(&self.address("mqtts"), &self.authority, Some(&self.certificate));
        stream.sock.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
        stream.sock.set_nodelay(true).expect("set TCP_NODELAY");
        stream
    }

    pub(super) fn credentials(&self, login: &Login) -> Credentials {
        match *login {
            Login::AnonymousReader => Credentials::None,
            Login::Jwt(ref jwt) if jwt.key.is_none() && jwt.serial.is_multiple_of(2) => {
                Credentials::Password {
                    user: format!("user{}", jwt.user),
                    password: self.jwts[jwt.serial].clone(),
                }
            }
            Login::Jwt(ref jwt) => Credentials::Token(self.jwts[jwt.serial].clone()),
            Login::Account { account, secret } => match account {
                Account::AnonymousUser => Credentials::None,
                Account::Certificate => Credentials::Certificate,
                _ if !account.is_token() => {
                    Credentials::Password { user: account.name(), password: secret_of(account, secret) }
                }
                _ if account.is_stored() => Credentials::Token(self.stored_tokens[&secret].clone()),
                _ => Credentials::Token(secret_of(account, secret)),
            },
        }
    }

    /// Makes the change that has brought the model into the state `after`.
    pub(super) fn apply(&mut self, step: &Step, after: &Model) {
        match step {
            Step::Create(account, _)
            | Step::Rotate(account, _)
            | Step::SetGrant(account, ..)
            | Step::SetAdministrator(account, _)
            | Step::Delete(account) => match account {
                _ if !account.is_stored() => self.reload(after),
                _ if account.is_token() => self.change_stored_token(*account, step),
                _ => self.change_stored_user(*account, step, after),
            },
            Step::SetKeys(_) | Step::SetPublicTopics(_) => self.reload(after),
            Step::Sign(tokens) => tokens.iter().for_each(|jwt| self.issue(jwt)),
            Step::Revoke { user, by } => self.revoke(*user, *by),
            Step::ReloadInvalidFile => {
                let result = reload(self.gateway(), &format!("unknown = 1\n{}", self.settings));
                assert!(result.contains("unknown"), "{result}");
            }
            Step::Restart => {
                let gateway = self.gateway.as_mut().expect("a running server");
                gateway.terminate();
                assert!(gateway.wait().success());
                self.restart(after);
            }
            Step::Kill => self.restart(after),
            // These are clients' actions, whose outcomes the driver compares.
            Step::OpenSession(..) | Step::FillSessions { .. } | Step::PublishExpiring(_) => {}
        }
    }

    fn issue(&mut self, jwt: &Jwt) {
        let mut claims = claims(jwt);
        let secret = if let Some(key) = jwt.key {
            let key = EncodingKey::from_secret(signing_key(key).as_bytes());
            jsonwebtoken::encode(&Header::default(), &claims, &key).expect("a token")
        } else {
            // Without `iat`, the service would vouch for the login anew at every request.
            claims["iat"] = claims["iat"].as_u64().unwrap_or(0).into();
            let secret = format!("session-{}", jwt.serial);
            self.service_logins.lock().expect("no panic").insert(secret.clone(), claims);
            secret
        };
        self.jwts.push(secret);
    }

    fn change_stored_user(&self, account: Account, step: &Step, after: &Model) {
        let route = format!("/admin/v1/users/{}", account.name());
        let changes = match step {
            Step::Create(_, definition) => {
                let mut user = rights(account, definition);
                user["password"] = secret_of(account, definition.secret).into();
                user
            }
            Step::Rotate(_, secret) => json!({"password": secret_of(account, *secret)}),
            Step::SetGrant(_, vhost, grant) => match account.scopes() {
                Some(kind) => json!({"scopes": account_scopes(kind, &after.accounts[&account])}),
                None => json!({"permissions": [permission(vhost, grant)]}),
            },
            Step::SetAdministrator(_, has_tag) => json!({"tags": tags(*has_tag)}),
            _ => Value::Null,
        };
        let method = if matches!(step, Step::Delete(_)) { "DELETE" } else { "PUT" };
        self.gateway().http().token("root").ok(&format!("{method} {route}"), &changes);
    }

    fn change_stored_token(&mut self, account: Account, step: &Step) {
        let admin = self.gateway().admin().token("root");
        let path = format!("/tokens/{}", account.name());
        let (secret, reply) = match step {
            Step::Create(_, definition) => {
                let mut token = rights(account, definition);
                token["name"] = account.name().into();
                (definition.secret, admin.ok("POST /tokens", &token))
            }
            Step::Rotate(_, secret) => (*secret, admin.post(&format!("{path}/rotate"), Value::Null)),
            Step::Delete(_) => {
                admin.delete(&path);
                return;
            }
            _ => panic!("the admin API cannot change the rights of a token"),
        };
        self.stored_tokens.insert(secret, reply["token"].as_str().expect("a secret").to_owned());
    }

    fn revoke(&self, user: usize, by: Revoker) {
        let (caller, query) = match by {
            Revoker::Administrator => ("Bearer root", String::new()),
            Revoker::AdministratorIn(vhost) => ("Bearer root", format!("?vhost={vhost}")),
            Revoker::Moderator => ("Bearer moderator", String::new()),
        };
        let response = self
            .gateway()
            .http()
            .authorization(caller)
            .send(&format!("POST /v1/users/jwt:user{user}/revoke{query}"), &Value::Null);
        assert_eq!(response.status, 204, "{}", response.text());
    }

    fn reload(&self, model: &Model) {
        let result = reload(self.gateway(), &configuration(&self.settings, model));
        assert!(result.contains("reloaded"), "{result}");
    }

    fn restart(&mut self, model: &Model) {
        let options = Options::default().config(&configuration(&self.settings, model));
        self.gateway = self.gateway.take().map(|gateway| gateway.kill_and_restart_with(options));
    }
}

fn start_login_service(logins: Arc<Mutex<BTreeMap<String, Value>>>) -> Receiver {
    Receiver::with(move |request| {
        let login = request.json();
        let secret = login["password"].as_str().or(login["token"].as_str()).expect("a secret");
        match logins.lock().expect("no panic").get(secret) {
            Some(claims) => Reaction::Respond(200, String::new(), claims.to_string().into()),
            None => Reaction::status(401),
        }
    })
}

fn secret_of(account: Account, number: usize) -> String {
    format!("secret-{number}-of-{}", account.name())
}

fn signing_key(number: usize) -> String {
    format!("the-signing-key-with-the-number-{number}")
}

fn tags(is_administrator: bool) -> &'static [&'static str] {
    if is_administrator { &["administrator"] } else { &[] }
}

fn permission(vhost: Vhost, grant: &Grant) -> Value {
    let pattern = |topics: &Topics| format!("^({})$", Vec::from_iter(topics.iter().copied()).join("|"));
    match grant {
        Grant::Everything => json!({"vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}),
        Grant::Topics { read, write } => {
            json!({"vhost": vhost, "configure": "", "write": pattern(write), "read": pattern(read)})
        }
    }
}

fn permissions(definition: &Definition) -> Vec<Value> {
    definition.grants.iter().map(|(vhost, grant)| permission(vhost, grant)).collect()
}

fn account_scopes(kind: Scopes, definition: &Definition) -> Vec<String> {
    let [read, write] = if kind == Scopes::Browser { ["subscribe", "publish"] } else { ["read", "write"] };
    let mut scopes = vec![format!("{write}:topic:{MODERATED}")];
    for (vhost, grant) in &definition.grants {
        let [readable, writable] = match grant {
            Grant::Everything => [&Topics::from(["#"]); 2].map(Topics::clone),
            Grant::Topics { read, write } => [read, write].map(Topics::clone),
        };
        scopes.extend(readable.iter().map(|topic| format!("{read}:topic:{topic}@{vhost}")));
        scopes.extend(writable.iter().map(|topic| format!("{write}:topic:{topic}@{vhost}")));
    }
    scopes
}

/// Returns the members that give a stored account its rights.
fn rights(account: Account, definition: &Definition) -> Value {
    let tags = tags(definition.is_administrator);
    match account.scopes() {
        Some(kind) => json!({"tags": tags, "scopes": account_scopes(kind, definition)}),
        None => json!({"tags": tags, "permissions": permissions(definition)}),
    }
}

fn configuration(settings: &str, model: &Model) -> String {
    let mut text = format!(
        "{settings}[auth]\nanonymous_read = {:?}\n[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\n",
        Vec::from_iter(&model.public)
    );
    for key in &model.keys {
        text += &format!("[[auth.jwt.keys]]\nalgorithm = 'HS256'\nsecret = '{}'\n", signing_key(*key));
    }
    for (account, definition) in model.accounts.iter().filter(|(account, _)| !account.is_stored()) {
        text += &account_table(*account, definition);
    }
    text
}

fn account_table(account: Account, definition: &Definition) -> String {
    let (table, secret_key) = if account.is_token() { ("tokens", "token") } else { ("users", "password") };
    let name = match account {
        Account::Certificate => format!("CN={},O=Tests", account.name()),
        _ => account.name(),
    };
    let mut text =
        format!("[[auth.{table}]]\nname = '{name}'\ntags = {:?}\n", tags(definition.is_administrator));
    if account.has_secret() {
        text += &format!("{secret_key} = '{}'\n", secret_of(account, definition.secret));
    }
    if let Some(kind) = account.scopes() {
        return format!("{text}scopes = {:?}\n", account_scopes(kind, definition));
    }
    for permission in permissions(definition) {
        text += &format!("[[auth.{table}.permissions]]\n");
        for (key, value) in permission.as_object().expect("an object") {
            text += &format!("{key} = {value}\n");
        }
    }
    text
}

fn scopes(jwt: &Jwt) -> String {
    let [read, write, moderated] = match jwt.scopes {
        Scopes::Service => ["read", "write", "write"],
        Scopes::Browser => ["subscribe", "publish", "publish"],
        Scopes::Mixed => ["read", "write", "publish"],
        Scopes::Administrator => {
            return "tag:administrator configure:vhost:* write:vhost:* read:vhost:*".into();
        }
        Scopes::OnlyTag => return "tag:administrator".into(),
    };
    let scope = |access: &str, topic: &str| format!("{access}:topic:{topic}@{}", jwt.vhost.unwrap_or("*"));
    let mut scopes = vec![scope(moderated, MODERATED)];
    scopes.extend(jwt.read.iter().map(|topic| scope(read, topic)));
    scopes.extend(jwt.write.iter().map(|topic| scope(write, topic)));
    scopes.join(" ")
}

fn claims(jwt: &Jwt) -> Value {
    let now = get_current_timestamp();
    let mut claims = json!({
        "iss": "test",
        "aud": "framegate",
        "sub": format!("user{}", jwt.user),
        "jti": jwt.serial.to_string(),
        "exp": now + 7200,
        "scope": scopes(jwt),
    });
    match jwt.issued_at {
        IssuedAt::Now => claims["iat"] = now.into(),
        IssuedAt::InMilliseconds => claims["iat"] = (now * 1000).into(),
        IssuedAt::AnHourAhead => claims["iat"] = (now + 3600).into(),
        IssuedAt::Missing => {}
    }
    claims
}
