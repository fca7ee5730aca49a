//! Short sequences of steps with random arguments. Each one first creates what it needs.

use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _, SliceRandom as _};

use super::driver::Driver;
use super::logins::{
    Account, DEFAULT_VHOST, Definition, Grant, IssuedAt, Jwt, Login, Scopes, TOPICS, Topics, VHOSTS,
};
use super::rules::{Model, Owner};
use super::steps::{Revoker, Step};

pub(super) const ALL: &[fn(&mut Driver)] = &[
    |driver| rotate(driver, Account::StoredUser),
    |driver| rotate(driver, Account::StoredToken),
    |driver| rotate(driver, Account::FileUser),
    |driver| rotate(driver, Account::FileToken),
    |driver| rotate(driver, Account::StoredBrowserToken),
    |driver| change_grant(driver, Account::StoredUser),
    |driver| change_grant(driver, Account::FileUser),
    |driver| change_grant(driver, Account::FileToken),
    |driver| change_grant(driver, Account::Certificate),
    |driver| change_grant(driver, Account::AnonymousUser),
    |driver| change_grant(driver, Account::StoredServiceUser),
    |driver| change_grant(driver, Account::FileBrowserUser),
    |driver| change_grant(driver, Account::FileServiceToken),
    |driver| demote(driver, Account::StoredUser),
    |driver| demote(driver, Account::StoredServiceUser),
    |driver| demote(driver, Account::FileToken),
    |driver| delete(driver, Account::StoredUser),
    |driver| delete(driver, Account::StoredToken),
    |driver| delete(driver, Account::FileUser),
    |driver| delete(driver, Account::FileToken),
    |driver| delete(driver, Account::Certificate),
    |driver| delete(driver, Account::StoredServiceUser),
    |driver| delete(driver, Account::StoredBrowserToken),
    |driver| delete(driver, Account::FileBrowserUser),
    revoke_everywhere,
    |driver| revoke(driver, Revoker::Moderator),
    |driver| {
        let vhost = *VHOSTS.choose(&mut driver.rng).expect("a vhost");
        revoke(driver, Revoker::AdministratorIn(vhost));
    },
    revoke_an_earlier_user,
    revoke_a_user_of_the_login_service,
    rotate_the_signing_key,
    change_public_topics,
    |driver| driver.take(Step::ReloadInvalidFile),
    |driver| driver.take(Step::Restart),
    |driver| driver.take(Step::Kill),
    give_anonymous_devices_logins,
    visit_an_anonymous_session_as_a_browser,
    visit_sessions,
    visit_sessions,
    fill_sessions,
    publish_expiring,
];

/// Returns the state in which a server starts, before it has stored accounts.
pub(super) fn first_state(rng: &mut StdRng) -> Model {
    let in_file = Account::ALL.into_iter().filter(|account| !account.is_stored());
    let accounts = in_file.map(|account| (account, definition(rng, account, 0))).collect();
    Model::new(accounts, topics(rng, 1))
}

fn topics(rng: &mut StdRng, count: usize) -> Topics {
    TOPICS.choose_multiple(rng, count).copied().collect()
}

/// Returns a grant to read `count` topics, and to write as many.
fn grant(rng: &mut StdRng, count: usize) -> Grant {
    Grant::Topics { read: topics(rng, count), write: topics(rng, count) }
}

fn definition(rng: &mut StdRng, account: Account, secret: usize) -> Definition {
    let vhosts = if account.has_secret() && rng.random_bool(0.7) { &VHOSTS[..] } else { &[DEFAULT_VHOST] };
    Definition {
        secret: if account.has_secret() { secret } else { 0 },
        is_administrator: account.has_secret() && account.scopes() != Some(Scopes::Browser) && rng.random(),
        grants: vhosts.iter().map(|vhost| (*vhost, grant(rng, 2))).collect(),
    }
}

/// Returns the current login of an account, which is created if it is missing.
fn login_of(driver: &mut Driver, account: Account) -> Login {
    if !driver.model.accounts.contains_key(&account) {
        let secret = driver.model.logins.len();
        let definition = definition(&mut driver.rng, account, secret);
        driver.take(Step::Create(account, definition));
    }
    Login::Account { account, secret: driver.model.accounts[&account].secret }
}

/// Returns the login of a random account that the server trusts.
fn any_account(driver: &mut Driver) -> Login {
    let is_trusted = |it: &Account| *it != Account::AnonymousUser && it.scopes() != Some(Scopes::Browser);
    let account = Account::ALL.into_iter().filter(is_trusted).choose(&mut driver.rng).expect("an account");
    login_of(driver, account)
}

/// Stores a new MQTT session, and returns its number.
fn new_session(driver: &mut Driver, login: &Login) -> usize {
    let id = driver.steps_taken();
    driver.take(Step::OpenSession(login.clone(), id));
    id
}

fn restart(driver: &mut Driver) {
    let step = if driver.rng.random() { Step::Restart } else { Step::Kill };
    driver.take(step);
}

fn rotate(driver: &mut Driver, account: Account) {
    let old = login_of(driver, account);
    let session = new_session(driver, &old);
    driver.take(Step::Rotate(account, driver.model.logins.len()));
    let new = login_of(driver, account);
    driver.take(Step::OpenSession(new, session));
}

/// Widens and narrows the permissions in one vhost, in either order.
fn change_grant(driver: &mut Driver, account: Account) {
    login_of(driver, account);
    let vhosts = driver.model.accounts[&account].grants.keys().copied();
    let vhost = vhosts.choose(&mut driver.rng).expect("a vhost");
    let mut grants = [Grant::Everything, grant(&mut driver.rng, 1)];
    grants.shuffle(&mut driver.rng);
    for grant in grants {
        driver.take(Step::SetGrant(account, vhost, grant));
    }
}

fn demote(driver: &mut Driver, account: Account) {
    login_of(driver, account);
    if !driver.model.accounts[&account].is_administrator {
        driver.take(Step::SetAdministrator(account, true));
    }
    driver.take(Step::SetAdministrator(account, false));
}

/// Deletes the owner of two sessions. An anonymous client asks for one of them before and after that, and the
/// other is left to later scenarios.
fn delete(driver: &mut Driver, account: Account) {
    let owner = login_of(driver, account);
    let anonymous = login_of(driver, Account::AnonymousUser);
    new_session(driver, &owner);
    let session = new_session(driver, &owner);
    driver.take(Step::OpenSession(anonymous.clone(), session));
    driver.take(Step::Delete(account));
    driver.take(Step::OpenSession(anonymous, session));
}

/// Signs one token with each kind of scope. Together, they have every kind of `iat`.
fn sign(driver: &mut Driver, user: usize, vhosts: &[Option<&'static str>]) -> Vec<Login> {
    let key = *driver.model.keys.last().expect("a key");
    issue(driver, user, vhosts, Some(key))
}

/// Like [`sign`], but without a key, the login service has the claims.
fn issue(
    driver: &mut Driver,
    user: usize,
    vhosts: &[Option<&'static str>],
    key: Option<usize>,
) -> Vec<Login> {
    let mut times =
        [IssuedAt::Now, IssuedAt::Now, IssuedAt::Missing, IssuedAt::InMilliseconds, IssuedAt::AnHourAhead];
    times.shuffle(&mut driver.rng);
    let mut tokens = Vec::new();
    for (scopes, issued_at) in Scopes::ALL.into_iter().zip(times) {
        let vhost = *vhosts.choose(&mut driver.rng).expect("a vhost");
        tokens.push(Jwt {
            serial: driver.model.tokens_signed() + tokens.len(),
            user,
            key,
            issued_at,
            scopes,
            vhost: vhost.filter(|_| !matches!(scopes, Scopes::Administrator | Scopes::OnlyTag)),
            read: topics(&mut driver.rng, 2),
            write: topics(&mut driver.rng, 2),
        });
    }
    driver.take(Step::Sign(tokens.clone()));
    tokens.into_iter().map(Login::Jwt).collect()
}

const ANY_VHOST: &[Option<&str>] = &[None, None, Some(VHOSTS[0]), Some(VHOSTS[1])];

/// Returns a user who has no tokens yet.
fn new_user(driver: &Driver) -> usize {
    driver.model.tokens_signed()
}

/// Returns a new user's token with each kind of scope, for the default vhost.
fn sign_for_default_vhost(driver: &mut Driver) -> Vec<Login> {
    let mut logins = sign(driver, new_user(driver), &[None, Some(DEFAULT_VHOST)]);
    logins.retain(|login| driver.model.has_default_vhost(login));
    logins
}

fn revoke_everywhere(driver: &mut Driver) {
    revoke(driver, Revoker::Administrator);
    restart(driver);
}

fn revoke(driver: &mut Driver, by: Revoker) {
    let user = new_user(driver);
    sign(driver, user, ANY_VHOST);
    driver.take(Step::Revoke { user, by });
    sign(driver, user, ANY_VHOST);
}

fn revoke_a_user_of_the_login_service(driver: &mut Driver) {
    let user = new_user(driver);
    issue(driver, user, ANY_VHOST, None);
    let by = *[Revoker::Administrator, Revoker::Moderator].choose(&mut driver.rng).expect("a revoker");
    driver.take(Step::Revoke { user, by });
    issue(driver, user, ANY_VHOST, None);
}

/// Revokes a user who may have been revoked before, in another way.
fn revoke_an_earlier_user(driver: &mut Driver) {
    let users = driver.model.logins.iter().filter_map(Login::jwt).map(|jwt| jwt.user);
    let user = users.choose(&mut driver.rng).unwrap_or_default();
    let revokers = [Revoker::Administrator, Revoker::AdministratorIn(VHOSTS[1]), Revoker::Moderator];
    let by = *revokers.choose(&mut driver.rng).expect("a revoker");
    sign(driver, user, ANY_VHOST);
    driver.take(Step::Revoke { user, by });
}

fn rotate_the_signing_key(driver: &mut Driver) {
    let user = new_user(driver);
    sign(driver, user, ANY_VHOST);
    let old = driver.model.keys[0];
    driver.take(Step::SetKeys(vec![old, old + 1]));
    sign(driver, user, ANY_VHOST);
    driver.take(Step::SetKeys(vec![old + 1]));
}

fn change_public_topics(driver: &mut Driver) {
    sign(driver, new_user(driver), ANY_VHOST);
    let old = driver.model.public.clone();
    let added = TOPICS.into_iter().filter(|topic| !old.contains(topic)).choose(&mut driver.rng);
    let new = Topics::from([added.expect("a private topic")]);
    for topics in [&old | &new, Topics::new(), new] {
        driver.take(Step::SetPublicTopics(topics));
    }
}

/// Logins take over anonymous sessions, before and after a restart, and then own them.
fn give_anonymous_devices_logins(driver: &mut Driver) {
    let anonymous = login_of(driver, Account::AnonymousUser);
    let sessions = [new_session(driver, &anonymous), new_session(driver, &anonymous)];
    for session in sessions {
        let login = any_account(driver);
        driver.take(Step::OpenSession(login, session));
        if session == sessions[0] {
            restart(driver);
        }
    }
    for session in sessions {
        driver.take(Step::OpenSession(anonymous.clone(), session));
    }
}

/// A browser and an anonymous device use the same client id in turn, and each keeps a session of its own.
fn visit_an_anonymous_session_as_a_browser(driver: &mut Driver) {
    let anonymous = login_of(driver, Account::AnonymousUser);
    let browser = login_of(driver, Account::StoredBrowserToken);
    let session = new_session(driver, &anonymous);
    for login in [&browser, &anonymous, &browser] {
        driver.take(Step::OpenSession(login.clone(), session));
    }
}

/// Asks for the sessions that earlier scenarios have left, as a stranger and as the owner.
fn visit_sessions(driver: &mut Driver) {
    let login = sign_for_default_vhost(driver).choose(&mut driver.rng).expect("a token").clone();
    new_session(driver, &login);
    for (id, owner) in driver.model.sessions.clone().into_iter().choose_multiple(&mut driver.rng, 3) {
        let logins = driver.model.logins.iter().filter(|login| driver.model.has_default_vhost(login));
        let (owners, strangers): (Vec<_>, Vec<_>) = logins.cloned().partition(|it| Owner::of(it) == owner);
        for logins in [strangers, owners] {
            if let Some(login) = logins.choose(&mut driver.rng) {
                driver.take(Step::OpenSession(login.clone(), id));
            }
        }
    }
}

fn fill_sessions(driver: &mut Driver) {
    let is_browser = |login: &Login| login.jwt().is_some_and(|jwt| jwt.scopes == Scopes::Browser);
    let browser = sign_for_default_vhost(driver).into_iter().find(is_browser).expect("a browser");
    let accounts = [Account::AnonymousUser, Account::StoredBrowserToken].map(|it| login_of(driver, it));
    for untrusted in accounts.into_iter().chain([browser]) {
        let device = any_account(driver);
        driver.take(Step::FillSessions { untrusted, device });
    }
}

fn publish_expiring(driver: &mut Driver) {
    let mut logins = sign_for_default_vhost(driver);
    logins.extend([Account::StoredServiceUser, Account::FileBrowserUser].map(|it| login_of(driver, it)));
    driver.take(Step::PublishExpiring(logins));
}
