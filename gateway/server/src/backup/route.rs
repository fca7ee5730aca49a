//! The admin route that streams the backup of one shard.
//!
//! At most four backups read a shard at once, and its disk space is not reclaimed meanwhile. The server ends a download
//! that accepts less than 256 KiB in 60 s. A backup fails if its shard stops or moves, if a stored body cannot be read,
//! or after 30 s on a full disk.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, RawQuery, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::http::Query;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::openapi::{Document, Operation, number};
use framegate_broker::BrokerError;
use framegate_broker::backup::SectionWriter;
use framegate_management::{AdminPlugin, Caller, Error, Role};
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::relays::RelayAcks;
use crate::config::SHARDS_MAX;
use crate::shutdown::{blocking, signalled};

const MEDIA_TYPE: &str = "application/octet-stream";
/// How long the shard may take to reach a block boundary. On a full disk it never does.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may take to accept `SEND_BYTES`. A stalled backup would keep disk space from being
/// reused.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const SEND_BYTES: usize = 256 * 1024;

inventory::submit! { AdminPlugin::new(routes, describe) }

fn routes(context: &HttpContext) -> Router {
    Router::new().route("/shards/{shard}/backup", get(serve)).with_state(context.stopping.clone())
}

fn describe(document: &mut Document) {
    let operation = Operation::new("backUpShard", "Download a consistent backup of one shard")
        .description("Needs the tag `administrator`. `framegate backup` downloads and verifies all shards.")
        .path("shard", "The index of the shard", number(0, u64::from(SHARDS_MAX) - 1))
        .query(
            "set",
            "A unique number for the requests of one backup, from shard 0 to the last",
            json!({ "type": "integer", "minimum": 0 }),
        )
        .response(200, "The backup", [(MEDIA_TYPE, json!({ "type": "string", "format": "binary" }))])
        .error_responses("Problem", &[400, 401, 403, 404, 429, 503]);
    document.add("get", "/admin/v1/shards/{shard}/backup", operation);
}

async fn serve(
    State(stopping): State<watch::Receiver<bool>>,
    Extension(caller): Extension<Caller>,
    Path(requested): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, Error> {
    caller.require(Role::Administrator)?;
    let management = caller.management();
    let shard = management.index();
    let shards = management.shards().count();
    // A request for an existing shard has been passed to that shard.
    if requested.parse() != Ok(shard) {
        let last = shards - 1;
        return Err(Error::not_found(format!(
            "unknown shard {requested:?}: expected an integer from 0 to {last}"
        )));
    }
    let set = Query::parse(query.as_deref()).get("set").map(str::parse::<u64>).transpose();
    let set =
        set.map_err(|_| Error::new(400, "invalid", "invalid set: expected an unsigned integer".to_owned()))?;
    let set = set.filter(|_| shards > 1);
    if let Some(id) = set.filter(|_| shard == 0) {
        RelayAcks::Hold(id).apply(management.shards()).await?;
    }
    let writer = match timeout(START_TIMEOUT, SectionWriter::start(management.broker(), shard, shards)).await
    {
        Ok(Ok(writer)) => writer,
        Ok(Err(error @ BrokerError::Limit { .. })) => {
            return Err(Error::new(429, "limit", error.to_string()));
        }
        Ok(Err(error)) => return Err(error.into()),
        Err(_) => {
            return Err(Error::unavailable(format!(
                "shard {shard} cannot write its log; check for a full disk"
            )));
        }
    };
    if let Some(id) = set.filter(|_| shard + 1 == shards) {
        RelayAcks::Release(id).apply(management.shards()).await?;
    }
    caller.audit("back up", None, &format!("shard {shard}"));

    let (sender, mut receiver) = mpsc::channel(1);
    let task = task::run(async move {
        let mut stopping = stopping;
        let result = tokio::select! {
            result = send_all(writer, sender) => result,
            () = signalled(&mut stopping) => Err(io::Error::other("the shard is stopping")),
        };
        result.inspect_err(|error| tracing::warn!(shard, %error, "backup failed"))
    });
    // An error after the last piece aborts the response, so that no HTTP client takes it for complete.
    let outcome = async { task.await.map_err(io::Error::other)?.map(|()| Bytes::new()) };
    let pieces =
        futures_util::stream::poll_fn(move |context| receiver.poll_recv(context).map(|next| next.map(Ok)));
    let body = Body::from_stream(futures_util::StreamExt::chain(pieces, futures_util::stream::once(outcome)));
    Ok(([(header::CONTENT_TYPE, MEDIA_TYPE), (header::CACHE_CONTROL, "no-store")], body).into_response())
}

/// Reads the section as fast as the client accepts it.
async fn send_all(mut writer: SectionWriter, sender: mpsc::Sender<Bytes>) -> io::Result<()> {
    loop {
        let piece;
        (piece, writer) = blocking(move || (writer.next(), writer)).await;
        let Some(mut piece) = piece.transpose().map_err(io::Error::other)? else { return Ok(()) };
        while !piece.is_empty() {
            let sent = timeout(SEND_TIMEOUT, sender.send(piece.split_to(piece.len().min(SEND_BYTES)))).await;
            let sent = sent.map_err(|_| io::Error::other("the client stopped reading"))?;
            sent.map_err(|_| io::Error::other("the client disconnected"))?;
        }
    }
}
