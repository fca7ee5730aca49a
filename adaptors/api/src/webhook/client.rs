//! The outbound HTTP/1.1 client. It follows no redirects and ignores proxy environment variables.

use std::error::Error as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, Request, Uri, header};
use bytes::Bytes;
use framegate_broker::lock::LockExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::timeout;
use tower::util::BoxCloneSyncService;

use super::capacity::Capacity;
use super::connector::{Connector, Transport};
use super::error::SendError;
use super::sink::Sink;
use super::ssrf::AddressFilter;
use crate::HttpContext;
use crate::http::SegmentedBody;

/// Limits on discarding a response body in order to reuse its connection.
const DRAIN_BYTES_MAX: usize = 64 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

const HEAD_BYTES_MAX: usize = 64 * 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

type PooledClient = Client<BoxCloneSyncService<Uri, Transport, SendError>, SegmentedBody>;

/// The idle connections to one receiver. Dropping the pool closes them.
#[derive(Default)]
pub struct ConnectionPool(Mutex<Option<(Arc<Connector>, PooledClient)>>);

impl ConnectionPool {
    /// Starts a request. The pool is replaced if the connector has changed, because the new address filter may
    /// be stricter.
    ///
    /// This is not part of an `async fn`, whose body would compile hyper's client into every calling crate.
    fn request(&self, sender: &HttpClient, request: Request<SegmentedBody>) -> ResponseFuture {
        let connector = &sender.connector;
        let mut slot = self.0.locked();
        slot.take_if(|(current, _)| !Arc::ptr_eq(current, connector));
        let (_, client) = slot.get_or_insert_with(|| (Arc::clone(connector), pooled_client(sender)));
        client.request(request)
    }
}

impl std::fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectionPool").finish_non_exhaustive()
    }
}

fn pooled_client(sender: &HttpClient) -> PooledClient {
    let connector = Arc::clone(&sender.connector);
    let connect = tower::service_fn(move |uri| Arc::clone(&connector).connect(uri));
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .http1_max_buf_size(HEAD_BYTES_MAX)
        .http1_title_case_headers(sender.title_case_headers)
        .build(BoxCloneSyncService::new(connect))
}

/// A response whose body has not been read yet.
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The response headers.
    pub headers: HeaderMap,
    body: Incoming,
}

impl Response {
    /// Returns the next chunk of the body, or `None` at its end. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the connection closes before the end of the body.
    pub async fn data(&mut self) -> Option<Result<Bytes, SendError>> {
        loop {
            match self.body.frame().await?.map(http_body::Frame::into_data) {
                Ok(Ok(data)) => return Some(Ok(data)),
                Ok(Err(_trailers)) => {}
                Err(error) => return Some(Err(SendError::broken(error))),
            }
        }
    }

    /// Discards a short body, so that the connection returns to its pool. Takes at most one second.
    pub async fn drain(self) {
        self.read_start(0).await;
    }

    /// Like [`drain`](Self::drain), but returns the first `bytes_max` bytes.
    pub(super) async fn read_start(mut self, bytes_max: usize) -> Vec<u8> {
        let mut start = Vec::new();
        let read = async {
            let mut total = 0;
            while total <= DRAIN_BYTES_MAX
                && let Some(Ok(data)) = self.data().await
            {
                total += data.len();
                start.extend(data.iter().take(bytes_max - start.len()));
            }
        };
        // After a timeout, dropping the body closes the connection.
        let _ = timeout(DRAIN_TIMEOUT, read).await;
        start
    }
}

/// Sends requests to the addresses that an [`AddressFilter`] allows. Cheap to clone.
#[derive(Clone)]
pub struct HttpClient {
    connector: Arc<Connector>,
    timeout: Duration,
    title_case_headers: bool,
}

impl HttpClient {
    /// Creates a standalone client. `timeout` covers a request up to the end of the response headers.
    #[must_use]
    pub fn new(filter: AddressFilter, timeout: Duration) -> Self {
        let connector = Arc::new(Connector::new(filter, timeout, Arc::default()));
        Self { connector, timeout, title_case_headers: false }
    }

    /// Like [`Self::new`], but connections count against the server's outbound connection limit.
    #[must_use]
    pub fn for_server(context: &HttpContext, filter: AddressFilter, timeout: Duration) -> Self {
        let connector = Arc::new(Connector::new(filter, timeout, context.state().get()));
        Self { connector, timeout, title_case_headers: false }
    }

    /// Sends header names in title case, such as `Content-Type`, instead of lower case.
    #[must_use]
    pub fn with_title_case_headers(self) -> Self {
        Self { title_case_headers: true, ..self }
    }

    /// Returns whether the filter rejects every address that the sink has now. It makes no connection.
    ///
    /// A name that does not resolve is not refused, because it may resolve by the time of a request.
    pub async fn refuses(&self, sink: &Sink) -> bool {
        self.connector.refuses(&sink.host).await
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(super) fn capacity(&self) -> &Capacity {
        self.connector.capacity()
    }

    /// Sends a request and waits for the response headers.
    ///
    /// # Errors
    /// Fails if no response arrives. An error status is not a failure.
    pub async fn send(
        &self,
        sink: &Sink,
        method: Method,
        headers: &HeaderMap,
        body: Bytes,
        pool: &ConnectionPool,
    ) -> Result<Response, SendError> {
        self.send_segments(sink, method, headers, SegmentedBody::new([body]), pool).await
    }

    pub(super) async fn send_segments(
        &self,
        sink: &Sink,
        method: Method,
        headers: &HeaderMap,
        body: SegmentedBody,
        pool: &ConnectionPool,
    ) -> Result<Response, SendError> {
        let request = build_request(sink, method, headers, body).map_err(SendError::broken)?;
        let result = timeout(self.timeout, pool.request(self, request)).await;
        if !self.capacity().allows_idle() {
            *pool.0.locked() = None;
        }
        let response = result.map_err(|_| SendError::timeout(self.timeout))?.map_err(|error| {
            let cause = error.source().unwrap_or(&error);
            cause.downcast_ref::<SendError>().cloned().unwrap_or_else(|| SendError::broken(cause))
        })?;
        let (head, body) = response.into_parts();
        Ok(Response { status: head.status.as_u16(), headers: head.headers, body })
    }
}

/// Like [`HttpClient::new`], but with its own certificate authorities or client certificate.
#[must_use]
pub fn http_client_with_tls(
    filter: AddressFilter,
    timeout: Duration,
    tls: rustls::ClientConfig,
) -> HttpClient {
    let connector = Arc::new(Connector::new(filter, timeout, Arc::default()).with_tls(tls));
    HttpClient { connector, timeout, title_case_headers: false }
}

fn build_request(
    sink: &Sink,
    method: Method,
    headers: &HeaderMap,
    body: SegmentedBody,
) -> axum::http::Result<Request<SegmentedBody>> {
    let Sink { host, port, .. } = sink;
    let uri = Uri::builder()
        .scheme(if sink.secure { "https" } else { "http" })
        .authority(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
        .path_and_query(sink.path.as_str())
        .build()?;
    let mut request = Request::builder().method(method).uri(uri).body(body)?;
    headers.clone_into(request.headers_mut());
    request.headers_mut().insert(header::HOST, sink.authority.parse()?);
    request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static("framegate"));
    Ok(request)
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    async fn get(client: &HttpClient, url: &str, pool: &ConnectionPool) -> Result<u16, SendError> {
        let sink = Sink::parse(url, true).unwrap();
        Ok(client.send(&sink, Method::GET, &HeaderMap::new(), Bytes::new(), pool).await?.status)
    }

    fn client(networks: &[&str]) -> HttpClient {
        let filter = AddressFilter::new(networks.iter().map(|network| network.parse().unwrap()).collect());
        HttpClient::new(filter, Duration::from_secs(30))
    }

    #[tokio::test]
    async fn filter_covers_names_and_ip_literals() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in ["127.0.0.1", "[::ffff:127.0.0.1]", "localhost"] {
            let result =
                get(&client(&[]), &format!("http://{host}:{port}/"), &ConnectionPool::default()).await;
            assert!(matches!(result, Err(SendError::Refused(_))), "{host}: {result:?}");
        }
        assert!(listener.poll_accept(&mut Context::from_waker(Waker::noop())).is_pending());
    }

    #[tokio::test]
    async fn connection_is_reused_only_under_the_same_filter() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while let Some(line) = lines.next_line().await.unwrap() {
                if line.is_empty() {
                    lines.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                }
            }
        });
        let permissive = client(&["127.0.0.1"]);
        let pool = ConnectionPool::default();
        for _ in 0..3 {
            assert_eq!(get(&permissive, &url, &pool).await, Ok(204));
        }
        assert!(matches!(get(&client(&[]), &url, &pool).await, Err(SendError::Refused(_))));
        server.await.unwrap();
    }
}
