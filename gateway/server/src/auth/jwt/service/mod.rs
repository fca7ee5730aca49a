//! `[auth.http]`: asks the user's own service about a login that the server does not know.
//!
//! The answer has the claims of a JWT, and is treated as one from then on. A service may decide by the vhost, the client id
//! or the address, so two logins share an answer only if their whole requests are equal.

mod answer;
mod endpoint;
mod limits;

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::internal::{LoginClient, task};
use framegate_adaptor_api::session::{CREDENTIAL_BYTES_MAX, Credentials, LoginError, TokenFault};
use framegate_adaptor_api::util::now_ms;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Name, Principal};
use framegate_management::identity::JWT_USER_PREFIX;
use framegate_management::internal::{LoginSize, Scopes};
use serde_json::{Map, Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

use self::answer::Verdict;
use self::endpoint::{Endpoint, Failure};
use self::limits::{
    LOGIN_LIFETIME, LOGIN_REFUSAL_CACHE_TIME, LOGIN_REFUSALS_MAX, LOGIN_WAIT_MAX, LOGIN_WAITING_BYTES_MAX,
    LOGIN_WAITING_REQUESTS_MAX,
};
use super::claims::Claims;
use super::settings::SERVICE_KEY;
use super::verified::{Basis, Verified};
use super::{JwtLogins, JwtSettings};
use crate::config::{ConfigError, LoginServiceSection, Origins};

/// The memory of a waiting login's task, besides its request.
const WAITING_LOGIN_BYTES: usize = 2048;

/// The result of a request, once there is one.
type Decision = Option<Result<Principal, LoginError>>;
type Answer = watch::Receiver<Decision>;

/// What became of a request.
#[derive(Clone, Copy)]
enum Outcome {
    Accepted,
    Refused,
    Failed,
    /// It was not sent, because too many others were waiting.
    Overloaded,
}

/// The number of requests with each [`Outcome`].
#[derive(Default)]
pub(in crate::auth) struct Outcomes([AtomicU64; 4]);

impl Outcomes {
    fn count(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Relaxed);
    }

    pub(in crate::auth) fn read(&self) -> [(&'static str, u64); 4] {
        let names = ["accepted", "refused", "failed", "overloaded"];
        std::array::from_fn(|index| (names[index], self.0[index].load(Relaxed)))
    }
}

/// The validated `[auth.http]` section, with the requests that are running.
pub(in crate::auth) struct LoginService {
    pub(super) rules: Arc<JwtSettings>,
    endpoint: Endpoint,
    cache_time: Duration,
    /// Keys the hashes of requests, so that memory holds nothing against which a password could be guessed.
    hash_key: hmac::Key,
    /// The requests that wait or run, by their hash.
    pending: Mutex<HashMap<String, Answer>>,
    /// When each recent refusal is forgotten. They are kept apart, so that wrong passwords displace no valid login.
    refusals: Mutex<HashMap<String, Instant>>,
    running: Semaphore,
    waiting_bytes: Arc<Semaphore>,
    waiting_requests: Semaphore,
    /// Whether the latest request has timed out. Logins then do not queue up behind others.
    is_hanging: AtomicBool,
    warnings: LogLimit,
}

/// One request to the service.
struct Question {
    hash: String,
    body: Bytes,
    /// The user name of a login with a password.
    user: Option<String>,
}

impl LoginService {
    pub(in crate::auth) fn load(
        section: &LoginServiceSection,
        public_topics: &[String],
        origins: &Origins,
    ) -> Result<Self, ConfigError> {
        validate(section, origins)?;
        let hash_key = hmac::Key::generate(hmac::HMAC_SHA256, &aws_lc_rs::rand::SystemRandom::new())
            .map_err(|_| {
                origins.error("auth.http", "{..}", "needs random numbers, and the system has none")
            })?;
        Ok(Self {
            rules: Arc::new(JwtSettings::of_service(section).with_public_topics(public_topics)),
            endpoint: Endpoint::load(section, origins)?,
            cache_time: Duration::from_millis(section.cache_ms),
            hash_key,
            pending: Mutex::default(),
            refusals: Mutex::default(),
            running: Semaphore::new(section.requests_max as usize),
            waiting_bytes: Arc::new(Semaphore::new(LOGIN_WAITING_BYTES_MAX as usize)),
            waiting_requests: Semaphore::new(LOGIN_WAITING_REQUESTS_MAX),
            is_hanging: AtomicBool::new(false),
            warnings: LogLimit::default(),
        })
    }

    /// Describes what the nodes of a cluster compare.
    pub(in crate::auth) fn describe(&self) -> Value {
        self.rules.describe()
    }

    pub(in crate::auth) async fn login(
        self: Arc<Self>,
        logins: &Arc<JwtLogins>,
        credentials: &Credentials,
    ) -> Result<Principal, LoginError> {
        let client = LoginClient::current().unwrap_or_default();
        let question = self.question(credentials, &client).ok_or(LoginError::Refused)?;
        let basis = Basis::new(&self.rules, &logins.identity);
        if let Some(principal) = logins.verified.get(&question.hash, &basis, now_ms()) {
            return Ok(principal);
        }
        if self.refusals.locked().get(&question.hash).is_some_and(|until| Instant::now() < *until) {
            return Err(LoginError::Refused);
        }
        let slot = client.is_request.then(|| self.waiting_requests.try_acquire()).transpose();
        let _slot = slot.map_err(|_| self.overloaded(logins))?;
        let mut answer = self.join_or_start(logins, question)?;
        let result = answer.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        result.unwrap_or(Err(LoginError::Unavailable))
    }

    /// Returns `None` for credentials that no service could accept.
    fn question(&self, credentials: &Credentials, client: &LoginClient) -> Option<Question> {
        let mut body = json!({ "protocol": client.protocol });
        let user = match credentials {
            Credentials::Password { user, password }
                if user.len() + password.0.len() <= CREDENTIAL_BYTES_MAX =>
            {
                body["username"] = user.as_str().into();
                body["password"] = password.0.as_str().into();
                Some(user.clone())
            }
            Credentials::Token(token) if token.0.len() <= CREDENTIAL_BYTES_MAX => {
                body["token"] = token.0.as_str().into();
                None
            }
            _ => return None,
        };
        if let Some(vhost) = &client.vhost {
            body["vhost"] = vhost.as_str().into();
        }
        if let Some(id) = &client.client_id {
            body["client_id"] = id.as_str().into();
        }
        if let Some(address) = client.address {
            body["address"] = address.to_canonical().to_string().into();
        }
        let body = Bytes::from(body.to_string());
        Some(Question { hash: URL_SAFE_NO_PAD.encode(hmac::sign(&self.hash_key, &body)), body, user })
    }

    /// A request has a task of its own. If it ended with its client, clients that give up could exceed the limit on
    /// the service's work.
    fn join_or_start(
        self: &Arc<Self>,
        logins: &Arc<JwtLogins>,
        question: Question,
    ) -> Result<Answer, LoginError> {
        let mut pending = self.pending.locked();
        if let Some(answer) = pending.get(&question.hash) {
            return Ok(answer.clone());
        }
        let bytes = (question.body.len() + WAITING_LOGIN_BYTES) as u32;
        let is_stuck = self.is_hanging.load(Relaxed) && self.running.available_permits() == 0;
        let memory = Arc::clone(&self.waiting_bytes).try_acquire_many_owned(bytes).ok().filter(|_| !is_stuck);
        let memory = memory.ok_or_else(|| self.overloaded(logins))?;
        let (sender, answer) = watch::channel(None);
        pending.insert(question.hash.clone(), answer.clone());
        task::spawn(Arc::clone(self).answer(Arc::clone(logins), question, sender, memory));
        Ok(answer)
    }

    async fn answer(
        self: Arc<Self>,
        logins: Arc<JwtLogins>,
        question: Question,
        sender: watch::Sender<Decision>,
        _memory: OwnedSemaphorePermit,
    ) {
        let result = match timeout(LOGIN_WAIT_MAX, self.running.acquire()).await {
            Ok(Ok(_turn)) => {
                if self.forget_if_abandoned(&question, &sender) {
                    return;
                }
                Box::pin(self.decide(&logins, &question)).await
            }
            _ => Err(self.overloaded(&logins)),
        };
        let mut pending = self.pending.locked();
        pending.remove(&question.hash);
        if pending.is_empty() {
            pending.shrink_to_fit();
        }
        sender.send_replace(Some(result));
    }

    /// Drops a request whose clients have all left. The table itself holds one receiver.
    fn forget_if_abandoned(&self, question: &Question, sender: &watch::Sender<Decision>) -> bool {
        let mut pending = self.pending.locked();
        sender.receiver_count() <= 1 && pending.remove(&question.hash).is_some()
    }

    async fn decide(&self, logins: &Arc<JwtLogins>, question: &Question) -> Result<Principal, LoginError> {
        // Both are taken first, so that a revocation during the request covers its answer.
        let basis = Basis::new(&self.rules, &logins.identity);
        let asked_at_ms = now_ms();
        let verdict = self.endpoint.ask(question.body.clone()).await;
        self.is_hanging.store(matches!(verdict, Err(Failure::TimedOut)), Relaxed);
        let claims = match verdict {
            Ok(Verdict::Accepted(claims)) => claims,
            Ok(Verdict::Refused) => {
                logins.service_outcomes.count(Outcome::Refused);
                self.remember_refusal(question);
                return Err(LoginError::Refused);
            }
            Err(Failure::TimedOut) => {
                let reason = format!("it did not answer within {:?}", self.endpoint.timeout);
                return Err(self.failed(logins, &reason));
            }
            Err(Failure::Other(reason)) => return Err(self.failed(logins, &reason)),
        };
        let has_issue_time = claims.contains_key("iat");
        let claims = complete(claims, question, asked_at_ms).map_err(|reason| self.failed(logins, reason))?;
        let mut size = LoginSize::default();
        let admitted = logins.admit(&self.rules, &claims, SERVICE_KEY, &mut size);
        let principal = match admitted.and_then(|principal| logins.apply_revocations(principal)) {
            Ok(principal) => principal,
            // The user was revoked during the request, and only the service knows whether they may return.
            Err(LoginError::Token(TokenFault::Revoked, _)) if !has_issue_time => {
                return Err(LoginError::Unavailable);
            }
            Err(error @ LoginError::Token(TokenFault::Revoked | TokenFault::Expired, _)) => {
                logins.service_outcomes.count(Outcome::Refused);
                return Err(error);
            }
            Err(LoginError::Token(_, detail)) => {
                return Err(self.failed(logins, &format!("its answer is invalid: {detail}")));
            }
            Err(error) => return Err(error),
        };
        logins.service_outcomes.count(Outcome::Accepted);
        if !self.cache_time.is_zero() {
            let at_ms = now_ms();
            let until_ms =
                principal.expires_at_ms().unwrap_or(0).min(at_ms + self.cache_time.as_millis() as u64);
            let verified = Verified { principal: principal.clone(), basis, at_ms, until_ms };
            logins.verified.insert(&question.hash, verified, size.bytes());
        }
        Ok(principal)
    }

    fn remember_refusal(&self, question: &Question) {
        let mut refusals = self.refusals.locked();
        if refusals.len() >= LOGIN_REFUSALS_MAX {
            refusals.clear();
        }
        refusals
            .insert(question.hash.clone(), Instant::now() + self.cache_time.min(LOGIN_REFUSAL_CACHE_TIME));
    }

    fn failed(&self, logins: &JwtLogins, reason: &str) -> LoginError {
        logins.service_outcomes.count(Outcome::Failed);
        self.warn(&format!("the login service has failed: {reason}"))
    }

    fn overloaded(&self, logins: &JwtLogins) -> LoginError {
        logins.service_outcomes.count(Outcome::Overloaded);
        self.warn(
            "too many logins wait for the login service; make it faster, or raise auth.http.requests_max",
        )
    }

    fn warn(&self, message: &str) -> LoginError {
        if let Some(suppressed) = self.warnings.acquire() {
            tracing::warn!(suppressed = (suppressed > 0).then_some(suppressed), "{message}");
        }
        LoginError::Unavailable
    }
}

/// Adds the claims that an answer may leave out.
fn complete(
    mut claims: Map<String, Value>,
    question: &Question,
    asked_at_ms: u64,
) -> Result<Claims, &'static str> {
    let user = match claims.get("sub") {
        None => question.user.clone().ok_or("its answer for a token has no sub")?,
        Some(Value::String(user)) => user.clone(),
        // The id of a user in a database is often a number.
        Some(Value::Number(id)) => id.to_string(),
        Some(_) => return Err("the sub of its answer is not a string"),
    };
    if user.is_empty() || Name::declared(&format!("{JWT_USER_PREFIX}{user}")).is_err() {
        return Err(
            "the login's user name is empty, too long or has control characters; answer with another sub",
        );
    }
    claims.insert("sub".to_owned(), user.into());
    let asked_at_s = asked_at_ms as f64 / 1000.0;
    claims.entry("iat").or_insert(asked_at_s.into());
    claims.entry("exp").or_insert((asked_at_s + LOGIN_LIFETIME.as_secs_f64()).into());
    Ok(Claims(claims))
}

fn validate(section: &LoginServiceSection, origins: &Origins) -> Result<(), ConfigError> {
    let ranges: [(&str, u64, RangeInclusive<u64>); 3] = [
        ("auth.http.timeout_ms", section.timeout_ms, 1..=20_000),
        ("auth.http.requests_max", section.requests_max.into(), 1..=1024),
        ("auth.http.cache_ms", section.cache_ms, 0..=3_600_000),
    ];
    if let Some((key, value, range)) = ranges.into_iter().find(|(_, value, range)| !range.contains(value)) {
        return Err(origins.error(
            key,
            value,
            format!("must be between {} and {}", range.start(), range.end()),
        ));
    }
    let scopes = &section.default_scopes;
    let invalid = |detail: String| origins.error("auth.http.default_scopes", json!(scopes), detail);
    let mut words = scopes.iter().flat_map(|entry| entry.split_ascii_whitespace());
    if !section.allow_administrator && words.any(|scope| scope == "tag:administrator") {
        return Err(invalid("tag:administrator needs auth.http.allow_administrator".to_owned()));
    }
    Scopes::validate(scopes, "").map_err(invalid)
}
