//! An `Authenticator` for an embedded server. The manual of 0.1.4 names the trait without an example.

use std::pin::Pin;
use std::sync::Arc;

use framegate::Gateway;
use framegate_adaptor_api::broker::{Name, Principal};
use framegate_adaptor_api::{Authenticator, Credentials, LoginError};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

struct Tokens;

impl Authenticator for Tokens {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        _anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(async move {
            match credentials {
                Credentials::Token(token) if token.0 == "backend" => {
                    Ok(Principal::unrestricted(Name::from_static("backend")))
                }
                Credentials::Token(token) if token.0 == "visitor" => {
                    Ok(Principal::new(Name::from_static("visitor"), Vec::new(), Vec::new()))
                }
                _ => Err(LoginError::Refused),
            }
        })
    }
}

/// Publishes `body` to a new server, and returns the status line of the response.
pub(crate) async fn publish(token: &str, body: &str) -> String {
    let builder = Gateway::builder().config("storage.backend = 'memory'").listen("http", "127.0.0.1:0");
    let gateway = builder.authenticator(Arc::new(Tokens)).start().await.expect("the server starts");
    let mut client = TcpStream::connect(gateway.address("http").expect("a listener")).await.expect("connect");
    let request = format!(
        "POST /v1/topics/orders/events HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\
         Content-Type: text/plain\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    client.write_all(request.as_bytes()).await.expect("write");
    let status = BufReader::new(client).lines().next_line().await.expect("read").expect("a response");
    gateway.shutdown().await.expect("the server stops");
    status
}

#[tokio::test]
async fn the_authenticator_decides_who_may_publish() {
    for (token, status) in
        [("backend", "202 Accepted"), ("visitor", "403 Forbidden"), ("other", "401 Unauthorized")]
    {
        assert_eq!(publish(token, "hello").await, format!("HTTP/1.1 {status}"));
    }
}
