//! Decodes request bodies that have a `Content-Encoding`.
//!
//! A body is decoded as the route reads it, so authentication comes first, and the route's size limit and the
//! input budget apply to the decoded bytes.

use std::io::{self, Write as _};
use std::sync::{Arc, OnceLock};

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use bytes::{Buf as _, Bytes};
use flate2::write::MultiGzDecoder;
use flate2::{Decompress, FlushDecompress, Status};
use futures_util::{StreamExt as _, stream};

use super::body::drain;
use super::problem::problem;

/// The output of one decoding step. The gzip decoder's internal buffer has the same size.
const CHUNK_BYTES: usize = 32 << 10;
/// The input of one decoding step.
const STEP_BYTES_MAX: usize = 16 << 10;
/// The allowance for encoding overhead: the input may be at most twice the decoded size plus this. Otherwise,
/// a body of empty deflate blocks would evade every size limit.
const OVERHEAD_BYTES_MAX: usize = 256 << 10;
/// Labels that leave the body unchanged. Some clients send a character set or `none` by mistake.
const IDENTITY: [&str; 8] = ["", "identity", "none", "binary", "utf-8", "utf8", "us-ascii", "iso-8859-1"];

/// Axum middleware that decodes `gzip` and `deflate` request bodies. Its state is the maximum decoded size.
///
/// Responds with 415 to any other encoding, and with 400 or 413 if the route reads a corrupt or oversized
/// body.
pub async fn decompress_request(State(bytes_max): State<usize>, request: Request, next: Next) -> Response {
    with_decompression(bytes_max, request, |request| next.run(request)).await
}

/// Like [`decompress_request`], around any `route`.
pub async fn with_decompression<F: Future<Output = Response>>(
    bytes_max: usize,
    request: Request,
    route: impl FnOnce(Request) -> F,
) -> Response {
    if !request.headers().contains_key(CONTENT_ENCODING) || request.body().is_end_stream() {
        return route(request).await;
    }
    let (mut parts, body) = request.into_parts();
    let encoding = content_encoding(&parts.headers);
    parts.headers.remove(CONTENT_ENCODING);
    let decoder = match encoding.as_str() {
        "" => return route(Request::from_parts(parts, body)).await,
        "gzip" | "x-gzip" => Decoder::Gzip(Box::new(MultiGzDecoder::new(Vec::new()))),
        "deflate" => Decoder::Deflate { stream: None, ended: false },
        _ => {
            drain(body).await;
            return unsupported(&encoding);
        }
    };
    parts.headers.remove(CONTENT_LENGTH);
    let failure = Arc::new(OnceLock::new());
    let body = DecodedBody::new(body, decoder, bytes_max).into_body(Arc::clone(&failure));
    let response = route(Request::from_parts(parts, body)).await;
    // The route sees a decoding error only as an aborted request, so replace its response with a specific
    // error.
    failure.get().map_or(response, |(kind, reason)| match kind {
        io::ErrorKind::FileTooLarge => problem(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", reason),
        _ => problem(StatusCode::BAD_REQUEST, "bad_request", &format!("invalid {encoding} body: {reason}")),
    })
}

/// Returns the list of codings in lower case, without those that have no effect.
fn content_encoding(headers: &HeaderMap) -> String {
    let lines = headers.get_all(CONTENT_ENCODING).iter();
    let codings = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let codings = codings.map(|coding| String::from_utf8_lossy(coding).trim().to_ascii_lowercase());
    codings.filter(|coding| !IDENTITY.contains(&coding.as_str())).collect::<Vec<_>>().join(", ")
}

fn unsupported(encoding: &str) -> Response {
    let detail = format!("unsupported Content-Encoding \"{encoding:.80}\": expected gzip or deflate");
    let mut response = problem(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_encoding", &detail);
    response.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip, deflate"));
    response
}

enum Decoder {
    Gzip(Box<MultiGzDecoder<Vec<u8>>>),
    /// Uses the low-level interface, because flate2's zlib writer accepts a truncated stream.
    Deflate {
        stream: Option<Decompress>,
        ended: bool,
    },
}

impl Decoder {
    /// Returns the number of bytes consumed and some output. Empty input marks the end of the body.
    fn step(&mut self, input: &[u8]) -> io::Result<(usize, Vec<u8>)> {
        match self {
            Self::Gzip(decoder) => {
                let consumed =
                    if input.is_empty() { decoder.try_finish().map(|()| 0) } else { decoder.write(input) }?;
                Ok((consumed, std::mem::take(decoder.get_mut())))
            }
            Self::Deflate { ended: true, .. } => Ok((0, Vec::new())),
            Self::Deflate { stream, ended } => {
                // Some clients, such as .NET's `DeflateStream`, omit the zlib header.
                let has_header = input.first().is_some_and(|method| method & 0x0F == 8);
                let stream = stream.get_or_insert_with(|| Decompress::new(has_header));
                let before = stream.total_in();
                let mut output = Vec::with_capacity(CHUNK_BYTES);
                *ended =
                    stream.decompress_vec(input, &mut output, FlushDecompress::None)? == Status::StreamEnd;
                if input.is_empty() && output.is_empty() && !*ended {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                Ok(((stream.total_in() - before) as usize, output))
            }
        }
    }
}

struct DecodedBody {
    source: stream::Fuse<BodyDataStream>,
    decoder: Decoder,
    pending: Bytes,
    bytes_in: usize,
    bytes_out: usize,
    bytes_max: usize,
}

impl DecodedBody {
    fn new(body: Body, decoder: Decoder, bytes_max: usize) -> Self {
        Self {
            source: body.into_data_stream().fuse(),
            decoder,
            pending: Bytes::new(),
            bytes_in: 0,
            bytes_out: 0,
            bytes_max,
        }
    }

    /// Returns the decoded body, which records its error in `failure`.
    fn into_body(self, failure: Arc<OnceLock<(io::ErrorKind, String)>>) -> Body {
        Body::from_stream(stream::try_unfold((self, failure), |(mut body, failure)| async move {
            let chunk = body.next_chunk().await.inspect_err(|error| {
                failure.get_or_init(|| (error.kind(), error.to_string()));
            })?;
            Ok::<_, io::Error>(chunk.map(|chunk| (chunk, (body, failure))))
        }))
    }

    async fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        // A single read can expand a thousandfold, which must not stall other connections.
        tokio::task::coop::consume_budget().await;
        while self.pending.is_empty()
            && let Some(data) = self.source.next().await
        {
            self.pending = data.map_err(io::Error::other)?;
        }
        let (consumed, output) =
            self.decoder.step(&self.pending[..self.pending.len().min(STEP_BYTES_MAX)])?;
        self.pending.advance(consumed);
        self.bytes_in += consumed;
        self.bytes_out += output.len();
        if self.bytes_out > self.bytes_max {
            let reason = format!("the decoded body is larger than {} bytes", self.bytes_max);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
        }
        if self.bytes_in > 2 * self.bytes_out + OVERHEAD_BYTES_MAX {
            return Err(io::Error::other(format!(
                "{} bytes decode to only {}",
                self.bytes_in, self.bytes_out
            )));
        }
        if consumed > 0 || !output.is_empty() {
            Ok(Some(output))
        } else if self.pending.is_empty() {
            Ok(None)
        } else {
            Err(io::Error::other("unexpected data after the end of the stream"))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use axum::Router;
    use flate2::Compression;
    use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};
    use tower::Service as _;

    use super::*;
    use crate::read_body;
    use crate::session::UnfinishedBudget;

    const LIMIT: usize = 200_000;

    fn read_all(mut encoder: impl Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        encoder.read_to_end(&mut bytes).unwrap();
        bytes
    }

    fn encodings(data: &[u8]) -> [(&'static str, Vec<u8>); 3] {
        [
            ("GZip", read_all(GzEncoder::new(data, Compression::fast()))),
            ("deflate", read_all(ZlibEncoder::new(data, Compression::fast()))),
            ("identity, deflate", read_all(DeflateEncoder::new(data, Compression::fast()))),
        ]
    }

    async fn echo(headers: HeaderMap, body: Body) -> Result<Bytes, StatusCode> {
        let budget = UnfinishedBudget::new(2 * LIMIT);
        read_body(&headers, body, LIMIT, &budget).await.map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)
    }

    async fn post(encoding: &str, body: &[u8], chunk_bytes: usize) -> (u16, Bytes) {
        let chunks: Vec<io::Result<_>> = body.chunks(chunk_bytes).map(|chunk| Ok(chunk.to_vec())).collect();
        let request = Request::builder()
            .header(CONTENT_ENCODING, encoding)
            .body(Body::from_stream(stream::iter(chunks)));
        let mut router: Router = Router::new()
            .fallback(echo)
            .layer(axum::middleware::from_fn_with_state(2 * LIMIT, decompress_request));
        let response = router.call(request.unwrap()).await.unwrap();
        (response.status().as_u16(), axum::body::to_bytes(response.into_body(), LIMIT).await.unwrap())
    }

    #[tokio::test]
    async fn body_is_decoded_however_it_is_split() {
        for data in [Vec::new(), b"abc".to_vec(), vec![7; LIMIT]] {
            for (encoding, body) in encodings(&data) {
                for chunk_bytes in [1, 7, LIMIT] {
                    let (status, echoed) = post(encoding, &body, chunk_bytes).await;
                    assert!(
                        status == 200 && echoed == data,
                        "{encoding} in chunks of {chunk_bytes}: {status}"
                    );
                }
            }
        }
        assert_eq!(post("gzip", &encodings(b"ab")[0].1.repeat(2), LIMIT).await, (200, "abab".into()));
        assert_eq!(post("UTF-8", b"plain", LIMIT).await, (200, "plain".into()));
    }

    #[tokio::test]
    async fn route_limit_applies_to_the_decoded_size() {
        for (encoding, body) in encodings(&vec![0; LIMIT + 1]) {
            assert_eq!(post(encoding, &body, LIMIT).await.0, 413, "{encoding}");
        }
    }

    #[tokio::test]
    async fn truncated_and_padded_bodies_are_rejected() {
        for (encoding, body) in encodings(b"hello") {
            for len in 0..body.len() {
                assert_eq!(post(encoding, &body[..len], LIMIT).await.0, 400, "{len} bytes of {encoding}");
            }
            assert_eq!(post(encoding, &[&body[..], b"x"].concat(), LIMIT).await.0, 400, "{encoding}");
        }
        let empty_blocks = [b"\0\0\0\xff\xff".repeat(60_000), b"\x01\0\0\xff\xff".to_vec()].concat();
        assert_eq!(post("deflate", &empty_blocks, LIMIT).await.0, 400);
    }

    #[tokio::test]
    async fn unknown_and_stacked_encodings_get_415() {
        for encoding in ["br", "gzip, gzip"] {
            let (status, problem) = post(encoding, b"x", 1).await;
            assert_eq!(status, 415);
            assert!(String::from_utf8_lossy(&problem).contains(encoding));
        }
    }
}
