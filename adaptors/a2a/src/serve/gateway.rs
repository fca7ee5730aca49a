//! The gateway as a whole: desk, keeper, settings; who asks and what comes out.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use framegate_adaptor_api::post::Sender;
use framegate_adaptor_api::{Client, HttpContext, PerVhost};
use framegate_broker::{Access, Kind, Publish};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::rate::Rates;
use crate::courier::{Courier, Couriers};
use crate::desk::{Agent, Desk, Follow, queue_of};
use crate::keeper::{Keeper, Order, Orders};
use crate::limits::{KEEP_TIME, ORDERS_MAX};
use crate::metrics::{COUNTERS, Counters};
use crate::rpc::{Fault, Method, Wrong};
use crate::settings::Settings;
use crate::shape::{Version, usual_names};

/// See the top of the file.
pub(crate) struct Gateway {
    pub(crate) http: HttpContext,
    pub(crate) settings: Settings,
    pub(crate) desk: Arc<Desk>,
    orders: Orders,
    loaded: watch::Sender<bool>,
    couriers: Couriers,
    /// Calls agents and posts push notifications.
    pub(super) sender: Arc<Sender>,
    rates: Rates,
    started: Instant,
}

/// Who asks.
pub(crate) struct Caller {
    pub(crate) client: Client,
}

impl Caller {
    pub(crate) fn name(&self) -> &str {
        self.client.principal.name()
    }

    /// Whether the registry shows the agent to the caller. A registered card contains the agent's own URL.
    pub(crate) fn may_see(&self, agent: &Agent) -> bool {
        let Client { principal, vhost, .. } = &self.client;
        queue_of(&agent.name).is_ok_and(|queue| principal.may_see(Kind::Queue, &queue, vhost))
    }

    /// Whether the caller may use an agent (`Write`), be one (`Read`) or register one (`Configure`): its rights to the queue.
    pub(crate) fn check(&self, access: Access, agent: &str) -> Result<(), Fault> {
        let client = &self.client;
        Ok(client.principal.check(access, Kind::Queue, &queue_of(agent)?, &client.vhost)?)
    }
}

/// What is asked.
pub(crate) struct Asked {
    pub(crate) method: Method,
    pub(crate) version: Version,
    /// In the generation of `version`.
    pub(crate) params: Value,
    /// The JSON-RPC request as it came, when an agent can be given that.
    pub(crate) body: Option<Bytes>,
    /// Where a stream goes on: the number of the last event that was seen.
    pub(crate) last_event: Option<u64>,
    /// How long the client wants to wait for an answer; None: as long as the settings say.
    pub(crate) wait: Option<Duration>,
    /// URIs of the protocol extensions that the client speaks, as its header has them.
    pub(crate) extensions: Option<String>,
}

/// What comes out.
pub(crate) enum Done {
    /// The JSON of a result.
    Result(Bytes),
    /// The JSON of an agent's error.
    Error(Bytes),
    /// A stream of results.
    Stream(Streaming),
}

/// A stream that is to begin.
pub(crate) struct Streaming {
    pub(crate) key: String,
    /// The task as it is, with the number of the last event in it: what the stream begins with.
    pub(crate) first: Option<Value>,
    pub(crate) follow: Follow,
}

impl Gateway {
    /// That of the context's vhost; the first listener starts it. Must be called on the runtime.
    pub(crate) fn of(http: &HttpContext) -> Arc<Self> {
        static ALL: PerVhost<Gateway> = PerVhost::new();
        ALL.of(http, || Self::start(http))
    }

    fn start(http: &HttpContext) -> Arc<Self> {
        // checked at the start of the server
        let settings = Settings::parse(&http.settings).unwrap_or_default();
        let (orders, taken) = mpsc::channel(ORDERS_MAX);
        let desk = Arc::new(Desk::new(settings.clone()));
        let (read, mut is_read) = watch::channel(false);
        let keeper = Keeper::new(http.clone(), Arc::clone(&desk), taken, read);
        tokio::spawn(keeper.run());
        // an agent may take all its time for an answer
        let sender = Arc::new(Sender::new(settings.guard(), settings.silence));
        let couriers = Couriers::default();
        let (http, loaded) = (http.clone(), watch::channel(false).0);
        let (rates, started) = (Rates::default(), Instant::now());
        let gateway =
            Arc::new(Self { http, settings, desk, orders, loaded, couriers, sender, rates, started });
        gateway.show();
        let starting = Arc::clone(&gateway);
        tokio::spawn(async move {
            if is_read.wait_for(|is_read| *is_read).await.is_ok() {
                for agent in starting.desk.agents() {
                    starting.attend(&agent.name);
                }
                for (key, name) in starting.desk.pushes() {
                    starting.notify(&key, &name);
                }
                starting.loaded.send_replace(true);
            }
        });
        gateway
    }

    /// Takes care of an agent's requests if it has a URL, from now on by its newest card.
    pub(crate) fn attend(&self, name: &str) {
        let agent = self.desk.agent(name);
        let courier = agent.and_then(|agent| {
            let url = agent.hook.as_ref().map(|hook| &hook.url).or(agent.url.as_ref())?;
            let sink = self.settings.sink(url);
            let sink = sink.inspect_err(|error| tracing::warn!(%error, agent = name, "an agent's URL is not used under the settings of now"));
            let (http, desk, sender) = (self.http.clone(), Arc::clone(&self.desk), Arc::clone(&self.sender));
            Some(Courier { http, desk, agent, sender, sink: sink.ok()? })
        });
        self.couriers.set(name, courier);
    }

    /// Waits until everything that was kept is there.
    ///
    /// # Errors
    /// It takes too long.
    pub(crate) async fn loaded(&self) -> Result<(), Fault> {
        let mut loaded = self.loaded.subscribe();
        match timeout(KEEP_TIME, loaded.wait_for(|loaded| *loaded)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Fault::new(Wrong::Internal, "The gateway is starting")),
        }
    }

    /// Writes what the desk has under a key, with messages, as one block. Waits until it is on disk.
    ///
    /// # Errors
    /// What the broker answers.
    pub(crate) async fn keep(&self, key: &str, messages: Vec<Publish>) -> Result<(), Fault> {
        let gone = || Fault::new(Wrong::Internal, "The gateway is stopping");
        let (written, answer) = oneshot::channel();
        let order = Order { key: key.to_owned(), messages, written: Some(written) };
        self.orders.send(order).await.map_err(|_| gone())?;
        Ok(answer.await.map_err(|_| gone())??)
    }

    /// Whether the caller may use the agent, and not too often.
    ///
    /// # Errors
    /// What it may not, or which limit is reached.
    pub(crate) fn admit(&self, caller: &Caller, agent: &str) -> Result<(), Fault> {
        caller.check(Access::Write, agent)?;
        let now_ns = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let Settings { requests_per_user_max: user_max, requests_per_agent_max: agent_max, .. } =
            self.settings;
        for (name, max, whose) in [
            (format!("user {}", caller.name()), user_max, "of this user"),
            (format!("agent {agent}"), agent_max, "to this agent"),
        ] {
            if max > 0 && !self.rates.take(&name, max, now_ns) {
                return Err(Fault::new(
                    Wrong::Limit,
                    format!("There are more than {max} requests a second {whose}"),
                ));
            }
        }
        Ok(())
    }

    /// Does what a client asks of an agent.
    ///
    /// # Errors
    /// The fault to answer.
    pub(crate) async fn operate(
        self: &Arc<Self>,
        caller: &Caller,
        agent: &Agent,
        mut asked: Asked,
    ) -> Result<Done, Fault> {
        if asked.version == Version::V1 {
            usual_names(&mut asked.params);
        }
        self.admit(caller, &agent.name)?;
        let counter =
            if asked.version == Version::V1 { &COUNTERS.requests_v1 } else { &COUNTERS.requests_v03 };
        Counters::add(counter, 1);
        match asked.method {
            Method::Send | Method::Stream => self.send(caller, agent, asked).await,
            Method::Get => self.get(caller, agent, &asked).await,
            Method::List => self.list(caller, agent, &asked),
            Method::Cancel => self.cancel(caller, agent, &asked).await,
            Method::Subscribe => self.subscribe(caller, agent, &asked),
            Method::PushSet | Method::PushGet | Method::PushList | Method::PushDelete => {
                self.pushes(caller, agent, &asked).await
            }
            // the card depends on where the request came to
            Method::ExtendedCard => Err(Fault::new(Wrong::Method, "Cards are not an agent's answer")),
        }
    }
}
