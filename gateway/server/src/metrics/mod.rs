//! `/metrics` in the OpenMetrics text format. Values are collected at scrape time.
//!
//! Anyone may scrape. The series that name a queue, topic or group are limited to the objects that the caller
//! could also list through the admin API.

mod engines;
mod node;
mod objects;
mod process;
mod rabbitmq;
mod routes;
mod sampler;
mod samples;
mod sessions;
mod spans;

use std::fmt;
use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use framegate_adaptor_api::http::{Query, credentials_of, problem};
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::{Authenticator, Credentials};
use framegate_broker::Principal;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;

use self::objects::Selection;
use self::rabbitmq::{Endpoint, RabbitScrape};
use self::sampler::{Reading, Sampler};
use self::samples::Samples;
use crate::node::Node;

const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The default of `objects_max`: how many objects of each kind get their own series.
const OBJECTS_DEFAULT: usize = 10_000;
/// The largest value of the query parameter `objects_max`.
const OBJECTS_MAX: usize = 100_000;
/// The scrapes of one listener that are encoded at the same time. Further ones wait.
const ENCODERS_MAX: usize = 2;

struct Exporter {
    node: Arc<Node>,
    authenticator: Arc<dyn Authenticator>,
    sampler: Sampler,
    encoders: Arc<Semaphore>,
}

/// Returns the route `/metrics`, which reports this node and the shards that it owns.
pub(crate) fn routes(node: &Arc<Node>, authenticator: Arc<dyn Authenticator>) -> Router {
    let mut router = Router::new().route("/metrics", get(scrape).layer(Extension(Endpoint::Aggregated)));
    if node.config.metrics.rabbitmq_names {
        router = router
            .route("/metrics/per-object", get(scrape).layer(Extension(Endpoint::PerObject)))
            .route("/metrics/detailed", get(scrape).layer(Extension(Endpoint::Detailed)));
    }
    let node = Arc::clone(node);
    let encoders = Arc::new(Semaphore::new(ENCODERS_MAX));
    router.with_state(Arc::new(Exporter { node, authenticator, sampler: Sampler::default(), encoders }))
}

async fn scrape(
    State(exporter): State<Arc<Exporter>>,
    Extension(endpoint): Extension<Endpoint>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let query = Query::parse(query.as_deref());
    let objects_max = match parse_objects_max(query.get("objects_max")) {
        Ok(max) => max,
        Err(detail) => return problem(StatusCode::BAD_REQUEST, "bad_request", &detail),
    };
    let scrape = Scrape {
        node: Arc::clone(&exporter.node),
        principal: exporter.authenticate(&credentials_of(&headers, query.get("access_token"))).await,
        reading: exporter.sampler.sample(&exporter.node).await,
        objects_max,
    };
    let permit = Arc::clone(&exporter.encoders).acquire_owned().await;
    // Encoding thousands of queues takes milliseconds, which would delay this thread's connections.
    let encoded = task::run_blocking(move || {
        let _permit = permit;
        scrape.into_text(endpoint)
    });
    match encoded.await {
        Ok(Ok(text)) => ([(header::CONTENT_TYPE, CONTENT_TYPE), (header::CACHE_CONTROL, "no-store")], text)
            .into_response(),
        _ => problem(StatusCode::INTERNAL_SERVER_ERROR, "internal", "cannot encode the metrics"),
    }
}

fn parse_objects_max(text: Option<&str>) -> Result<usize, String> {
    let Some(text) = text else { return Ok(OBJECTS_DEFAULT) };
    let max = text.parse().ok().filter(|max| *max <= OBJECTS_MAX);
    max.ok_or_else(|| format!("invalid objects_max {text:?}: expected an integer from 0 to {OBJECTS_MAX}"))
}

impl Exporter {
    /// Returns the caller, if it may see names. Wrong credentials are logged, but do not fail the scrape: a
    /// proxy may send its own, and the other series are public.
    async fn authenticate(&self, credentials: &Credentials) -> Option<Principal> {
        let allows_anonymous = self.node.allows_anonymous();
        if matches!(credentials, Credentials::Anonymous) && !allows_anonymous {
            // This is not a failed login.
            return None;
        }
        if !self.node.shards.local().all(|shard| shard.broker().fence().is_open()) {
            // The credentials may have been revoked on another node.
            return None;
        }
        self.authenticator.authenticate(credentials, allows_anonymous).await.ok()
    }
}

/// What one scrape reports.
#[derive(Clone)]
struct Scrape {
    node: Arc<Node>,
    principal: Option<Principal>,
    reading: Arc<Reading>,
    objects_max: usize,
}

impl Scrape {
    fn into_text(self, endpoint: Endpoint) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        if self.node.config.metrics.rabbitmq_names {
            let scrape = RabbitScrape(self.clone(), endpoint);
            registry.sub_registry_with_prefix("rabbitmq").register_collector(Box::new(scrape));
        }
        if endpoint == Endpoint::Aggregated {
            registry.sub_registry_with_prefix("framegate").register_collector(Box::new(self));
        }
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)?;
        Ok(text)
    }
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scrape").finish_non_exhaustive()
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut samples = Samples::default();
        node::collect(&mut samples, &self.node);
        spans::collect(&mut samples, self.node.span_exporter.as_deref());
        for (index, statistics) in &self.reading.shards {
            node::with_shard_label(&mut samples, &self.node, *index, |samples| {
                objects::collect_totals(samples, statistics);
            });
        }
        let help = "1 if this scrape may see the series of queues, topics and groups";
        samples.gauge("scrape_authenticated", help, self.principal.is_some().into());
        let Some(principal) = &self.principal else { return samples.encode(&mut encoder) };
        let selection = Selection::new(&self.reading.shards, principal, self.objects_max);
        selection.collect_omitted(&mut samples);
        sessions::collect(&mut samples, &self.reading.sessions, principal);
        routes::collect(&mut samples, &self.reading.routes, principal);
        samples.encode(&mut encoder)?;
        selection.encode(&mut encoder)
    }
}
