//! The HTTP client of the client commands.

use std::io::{BufReader, ErrorKind};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::http::{Response, StatusCode};
use ureq::tls::TlsConfig;
use ureq::typestate::{WithBody, WithoutBody};
use ureq::{Agent, Body, Proxy, RequestBuilder};

use super::output::{escape, print_warnings};
use super::target::{DEFAULT_URL, Target, VhostTarget, selected_vhost};
use super::tls;
use crate::exit::{Exit, FatalError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest pause within a response body.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// The characters to percent-encode in a path segment.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The outcome of sending a request.
pub(super) type Sent = Result<Response<Body>, ureq::Error>;

/// An HTTP client for a running broker.
#[derive(Clone)]
pub(crate) struct Api {
    agent: Agent,
    /// The base URL. It may contain credentials, so messages use `display_url`.
    url: String,
    display_url: String,
    authorization: Option<String>,
    vhost: Option<String>,
}

impl Api {
    /// Creates a client from the flags and the environment. This may prompt for a password.
    pub(crate) fn new(target: &Target) -> Result<Self, FatalError> {
        Ok(Self { authorization: target.authorization()?, ..Self::anonymous(target.url()) })
    }

    /// Creates a client whose requests select the target's vhost.
    pub(super) fn for_vhost(target: &VhostTarget) -> Result<Self, FatalError> {
        Ok(Self { vhost: selected_vhost(target.vhost.as_deref()), ..Self::new(&target.server)? })
    }

    /// Creates a client that sends no credentials, other than those in `url`.
    pub(super) fn anonymous(url: String) -> Self {
        let tls = if url.starts_with("https://") { tls::config() } else { TlsConfig::default() };
        let agent = Agent::config_builder()
            .tls_config(tls)
            // Containers often inherit proxy variables, which would break their health check.
            .proxy(Proxy::try_from_env().filter(|_| url != DEFAULT_URL))
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            // Each ureq timeout also covers the next phase, so one on the response head would cut off a long
            // body. These two limit the wait for the head instead.
            .timeout_send_request(Some(RESPONSE_TIMEOUT))
            .timeout_send_body(Some(RESPONSE_TIMEOUT))
            .timeout_recv_body(Some(READ_TIMEOUT))
            .max_redirects(0)
            .max_redirects_will_error(false)
            .build()
            .into();
        Self { agent, display_url: mask_credentials(&url), url, authorization: None, vhost: None }
    }

    /// Logs in with the percent-encoded `USER:PASSWORD` of a URL.
    pub(super) fn with_login(self, login: &str) -> Self {
        let login: Vec<u8> = percent_decode_str(login).collect();
        Self { authorization: Some(format!("Basic {}", STANDARD.encode(login))), ..self }
    }

    /// Returns whether this client has no credentials, and the server requires some.
    pub(super) fn needs_login(&self) -> bool {
        let is_refused =
            || self.get("/admin/v1/whoami").call().is_ok_and(|response| response.status() == 401);
        self.authorization.is_none() && !self.url.contains('@') && is_refused()
    }

    pub(super) fn in_vhost(&self, vhost: &str) -> Self {
        Self { vhost: Some(vhost.to_owned()), ..self.clone() }
    }

    /// Returns the base URL with its credentials masked.
    pub(crate) fn display_url(&self) -> &str {
        &self.display_url
    }

    /// Sends a GET request and returns a successful response with its body unread.
    pub(crate) fn open(&self, path: &str) -> Result<Response<Body>, FatalError> {
        self.check(self.get(path).call())
    }

    /// Sends a GET request and parses the response.
    pub(crate) fn get_json(&self, path: &str) -> Result<Value, FatalError> {
        self.read_reply(self.get(path).call())
    }

    /// Like [`Self::get_json`], but returns `None` for status 404.
    pub(super) fn find_json(&self, path: &str) -> Result<Option<Value>, FatalError> {
        match self.get(path).call() {
            Ok(response) if response.status() == 404 => Ok(None),
            sent => self.read_reply(sent).map(Some),
        }
    }

    pub(super) fn get(&self, path: &str) -> RequestBuilder<WithoutBody> {
        self.authorize(self.agent.get(self.url_of(path)))
    }

    pub(super) fn post(&self, path: &str) -> RequestBuilder<WithBody> {
        self.authorize(self.agent.post(self.url_of(path)))
    }

    pub(super) fn put(&self, path: &str) -> RequestBuilder<WithBody> {
        self.authorize(self.agent.put(self.url_of(path)))
    }

    pub(super) fn patch(&self, path: &str) -> RequestBuilder<WithBody> {
        self.authorize(self.agent.patch(self.url_of(path)))
    }

    pub(super) fn delete(&self, path: &str) -> RequestBuilder<WithoutBody> {
        self.authorize(self.agent.delete(self.url_of(path)))
    }

    fn url_of(&self, path: &str) -> String {
        format!("{}{}", self.url, with_query(path, &[("vhost", self.vhost.as_deref())]))
    }

    fn authorize<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        match &self.authorization {
            Some(value) => request.header("authorization", value),
            None => request,
        }
    }

    /// Returns the whole body of a successful response, and prints its warnings.
    pub(super) fn read_body(&self, sent: Sent) -> Result<String, FatalError> {
        let body =
            self.check(sent)?.body_mut().read_to_string().map_err(|error| self.transport_error(&error))?;
        print_warnings(&serde_json::from_str::<Value>(&body).unwrap_or_default());
        Ok(body)
    }

    /// Parses the JSON object of a successful response, and prints its warnings.
    pub(super) fn read_reply(&self, sent: Sent) -> Result<Value, FatalError> {
        self.read_json::<Value>(sent).inspect(print_warnings)
    }

    /// Parses a successful response that cannot have warnings, such as an array.
    pub(super) fn read_json<T: DeserializeOwned>(&self, sent: Sent) -> Result<T, FatalError> {
        serde_json::from_reader(BufReader::new(self.check(sent)?.into_body().into_reader())).map_err(
            |error| FatalError::failed(format!("invalid response from {}: {error}", self.display_url)),
        )
    }

    fn check(&self, sent: Sent) -> Result<Response<Body>, FatalError> {
        let response = sent.map_err(|error| self.transport_error(&error))?;
        if response.status().is_success() { Ok(response) } else { Err(self.response_error(response)) }
    }

    /// Describes a failed connection and suggests a fix.
    pub(super) fn transport_error(&self, error: &ureq::Error) -> FatalError {
        let refused = matches!(error, ureq::Error::ConnectionFailed)
            || matches!(error, ureq::Error::Io(io) if io.kind() == ErrorKind::ConnectionRefused);
        if refused {
            return FatalError::failed(format!(
                "no broker answers at {} (connection refused); start one with `framegate`, or pass --url",
                self.display_url
            ));
        }
        let hint = tls::hint(error, self.url.starts_with("https://")).map(|hint| format!("; {hint}"));
        // The error may quote the URL, so mask its credentials.
        let error = error.to_string().replace(&self.url, &self.display_url);
        FatalError::failed(format!("{}: {error}{}", self.display_url, hint.unwrap_or_default()))
    }

    /// Returns whether an error is about a missing queue, and the user can see a topic of that name.
    fn is_topic_instead_of_queue(&self, detail: &str) -> bool {
        let queue = detail.strip_prefix("queue '").and_then(|rest| rest.rsplit_once("' does not exist"));
        queue.is_some_and(|(name, _)| {
            let sent = self.get(&format!("/admin/v1/topics/{}", segment(name))).call();
            sent.is_ok_and(|response| response.status().is_success())
        })
    }

    /// Describes an error response, preferring the `detail` of a problem document.
    pub(super) fn response_error(&self, mut response: Response<Body>) -> FatalError {
        self.problem_error(response.status(), &read_problem(&mut response))
    }

    /// Like [`Self::response_error`], for a response whose body has been read.
    pub(super) fn problem_error(&self, status: StatusCode, problem: &Value) -> FatalError {
        // Further lines are indented, so that a name with a line break cannot pass for another message.
        let detail =
            problem["detail"].as_str().map(|text| Vec::from_iter(text.lines().map(escape)).join("\n  "));
        let hint = match status.as_u16() {
            401 if self.authorization.is_none() => "; pass --user or --token, or set FRAMEGATE_TOKEN",
            400 | 404 if detail.is_none() => "; is this the address of a framegate http listener?",
            404 if problem["detail"]
                .as_str()
                .is_some_and(|detail| self.is_topic_instead_of_queue(detail)) =>
            {
                "; a topic has that name, which `framegate sub TOPIC --from earliest` reads"
            }
            _ => "",
        };
        let reason = detail.unwrap_or_else(|| status.canonical_reason().unwrap_or("refused").to_lowercase());
        let message = format!("{} answered {}: {reason}{hint}", self.display_url, status.as_u16());
        FatalError { exit: Exit::Refused { status: status.as_u16() }, message }
    }
}

/// Returns the problem document of an error response, or null if it has none.
pub(super) fn read_problem(response: &mut Response<Body>) -> Value {
    serde_json::from_str(&response.body_mut().read_to_string().unwrap_or_default()).unwrap_or_default()
}

/// Appends a query parameter to `path` for each value that is set.
pub(super) fn with_query(path: &str, parameters: &[(&str, Option<&str>)]) -> String {
    let mut path = path.to_owned();
    for (key, value) in parameters.iter().filter_map(|(key, value)| Some((key, (*value)?))) {
        path.push(if path.contains('?') { '&' } else { '?' });
        path += &format!("{key}={}", segment(value));
    }
    path
}

/// Escapes one segment of a path.
pub(super) fn segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).to_string()
}

/// Hides the password of a URL, or all of the user information if it has no password and may be a token.
fn mask_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let Some((credentials, host)) = rest.rsplit_once('@') else { return url.to_owned() };
    match credentials.split_once(':') {
        Some((user, _)) => format!("{scheme}://{user}:***@{host}"),
        None => format!("{scheme}://***@{host}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_connection_suggests_starting_a_broker() {
        let free =
            std::net::TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).expect("an address");
        let api = Api::new(&Target { url: Some(free.to_string()), ..Target::default() }).expect("a client");
        let error = api.open("/healthz").expect_err("refused");
        assert_eq!(
            error.message,
            format!(
                "no broker answers at http://{free} (connection refused); start one with `framegate`, or \
                 pass --url"
            )
        );
    }

    #[test]
    fn credentials_in_a_url_are_masked() {
        assert_eq!(mask_credentials("http://ann:p@ss/w:rd@host:1"), "http://ann:***@host:1");
        assert_eq!(mask_credentials("https://token@host"), "https://***@host");
        assert_eq!(mask_credentials("http://host:1"), "http://host:1");
    }

    #[test]
    fn path_segments_are_escaped() {
        assert_eq!(segment("a/b c.é-_~"), "a%2Fb%20c.%C3%A9-_~");
    }

    #[test]
    fn filters_are_percent_encoded() {
        assert_eq!(with_query("/q", &[("name", None), ("unused", None)]), "/q");
        let filters = [("name", Some("a b*&")), ("nonempty", None), ("unused", Some("true"))];
        assert_eq!(with_query("/q", &filters), "/q?name=a%20b%2A%26&unused=true");
        assert_eq!(with_query("/q?a=1", &[("vhost", Some("/"))]), "/q?a=1&vhost=%2F");
    }
}
