//! Parses the URL of a remote broker, and connects to it. No error quotes a part that may hold a password.
//!
//! The crate `url` would change the meaning of stored URLs, in which `#` is an ordinary character and `..` a valid vhost.

mod tls;

use framegate_broker::routes::relay::Stream;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio::net::TcpStream;

use self::tls::TlsOptions;

/// The decoded parts of a URL. It has no `Debug`, because it holds a password.
#[non_exhaustive]
pub struct BrokerUrl {
    /// Where the broker is.
    pub server: RemoteServer,
    /// The user name and the password.
    pub credentials: Option<(String, String)>,
    /// The path, without its first slash.
    pub path: String,
    /// The parameters that do not concern TLS.
    pub parameters: Vec<(String, String)>,
}

/// The address of a remote broker, with its TLS options.
#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub struct RemoteServer {
    /// Empty if the URL has no host.
    pub host: String,
    /// The given or default port.
    pub port: u16,
    tls: Option<TlsOptions>,
}

impl BrokerUrl {
    /// The parameters that [`parse`](Self::parse) reads itself, for an error message.
    pub const TLS_PARAMETERS: &str = "cacertfile, certfile, keyfile, server_name_indication, alpn or verify";

    /// Parses a URL. `schemes` has the scheme and the default port without and with TLS, and `form` is the error for
    /// any other scheme.
    ///
    /// # Errors
    /// Fails if the URL is malformed, or has an invalid TLS parameter.
    pub fn parse(url: &str, schemes: [(&str, u16); 2], form: &str) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").ok_or(form)?;
        let index = schemes.iter().position(|(known, _)| *known == scheme).ok_or(form)?;
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if credentials.contains(['/', '?']) || url.contains(|c: char| c.is_control() || c == ' ') {
            return Err("percent-encode the characters /, ?, @ and space within a part".to_owned());
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => {
                (host, port.parse().ok().filter(|port| *port > 0).ok_or("expected a port from 1 to 65535")?)
            }
            None => (authority, schemes[index].1),
        };
        let credentials = (!credentials.is_empty()).then(|| read_credentials(credentials)).transpose()?;

        let mut tls = TlsOptions::default();
        let mut parameters = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decode(value)?;
            if !tls.set(name, &value)? {
                parameters.push((name.to_owned(), value));
            }
        }
        tls.check()?;
        let is_tls = index == 1;
        if !is_tls && tls != TlsOptions::default() {
            return Err(format!("TLS parameters need {}://", schemes[1].0));
        }
        let host = host.trim_matches(['[', ']']).to_owned();
        let server = RemoteServer { host, port, tls: is_tls.then_some(tls) };
        Ok(Self { server, credentials, path: decode(path)?, parameters })
    }

    /// Percent-encodes a user name, a password or the value of a parameter.
    #[must_use]
    pub fn encode(text: &str) -> String {
        const ESCAPED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
        utf8_percent_encode(text, ESCAPED).to_string()
    }
}

impl RemoteServer {
    /// Returns whether the URL names a client certificate.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(TlsOptions::has_certificate)
    }

    /// Opens a connection. `name` stands for the broker in an error. The caller limits the time.
    ///
    /// # Errors
    /// Fails if the broker is unreachable, or if the TLS handshake fails.
    pub async fn connect(&self, name: &str) -> Result<Box<dyn Stream>, String> {
        let tcp = TcpStream::connect((self.host.as_str(), self.port)).await;
        let tcp = tcp.map_err(|error| format!("cannot connect to {name}: {error}"))?;
        // Without `TCP_NODELAY` the connection still works, only with more latency.
        let _ = tcp.set_nodelay(true);
        match &self.tls {
            Some(options) => Box::pin(tls::connect(tcp, self.host.clone(), options.clone())).await,
            None => Ok(Box::new(tcp)),
        }
    }
}

fn read_credentials(text: &str) -> Result<(String, String), String> {
    let (user, password) = text.split_once(':').unwrap_or((text, ""));
    if password == "***" {
        return Err("the password is masked; give the real one".to_owned());
    }
    Ok((decode(user)?, decode(password)?))
}

fn decode(text: &str) -> Result<String, String> {
    Ok(percent_decode_str(text).decode_utf8().map_err(|_| "expected percent-encoded UTF-8")?.into_owned())
}
