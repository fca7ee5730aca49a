//! The components that serve A2A in one vhost, and the admission of callers.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::internal::{Cleanup, OwnedObjects, OwnedServices, task};
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::state::Owner;
use framegate_adaptor_api::util::rate_limit::KeyedRateLimiter;
use framegate_adaptor_api::webhook::{HttpClient, OwnerAccess};
use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::{Access, BrokerError, Define, Kind, Principal, Reply, Request};
use futures_util::future::{BoxFuture, try_join_all};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{notify, view};
use crate::agents::{Agent, AgentRegistry, request_queue};
use crate::clock::Clock;
use crate::convert::Converter;
use crate::forwarder::{Forwarder, Forwarders};
use crate::jsonrpc::{Fault, FaultKind};
use crate::limits::{LOAD_TIMEOUT, PUSH_TIMEOUT, RATES_MAX, REPLY_WARNING_BURST, REPLY_WARNING_INTERVAL};
use crate::metrics::Counters;
use crate::model::View;
use crate::queues;
use crate::settings::Settings;
use crate::store::{Store, Tables, Writer};
use crate::tasks::{self, PendingQueries, PushConfig, TaskRecord, TaskTable};

/// An authenticated client.
pub(crate) struct Caller {
    pub(crate) client: Client,
    /// The account id that the caller's tasks record. A stored user shares it with a configured one who overrides it.
    pub(crate) account: u64,
    /// The trace context of the HTTP request.
    pub(crate) trace: Option<TraceContext<'static>>,
    /// See [`tasks::Owner::has_legacy_tasks`].
    pub(crate) has_legacy_tasks: bool,
}

impl Caller {
    pub(crate) fn name(&self) -> &str {
        self.client.principal.name()
    }

    pub(crate) fn owner(&self) -> tasks::Owner<'_> {
        tasks::Owner { name: self.name(), account: self.account, has_legacy_tasks: self.has_legacy_tasks }
    }

    /// Whether the registry shows the agent to the caller. A registered card contains the agent's own URL.
    pub(crate) fn may_see(&self, agent: &Agent) -> bool {
        let Client { principal, vhost, .. } = &self.client;
        request_queue(&agent.name).is_ok_and(|queue| principal.may_see(Kind::Queue, &queue, vhost))
    }

    /// Checks a permission on the agent's queue: `Write` to call the agent, `Read` to act as it, and
    /// `Configure` to register it.
    pub(crate) fn check(&self, access: Access, agent: &str) -> Result<(), Fault> {
        let Client { principal, vhost, .. } = &self.client;
        Ok(principal.check(access, Kind::Queue, &request_queue(agent)?, vhost)?)
    }
}

pub(crate) struct Gateway {
    pub(crate) http: HttpContext,
    pub(crate) settings: Settings,
    pub(crate) agents: Arc<AgentRegistry>,
    pub(crate) tasks: Arc<TaskTable>,
    pub(crate) store: Store,
    pub(crate) converter: Converter,
    pub(crate) counters: Arc<Counters>,
    pub(super) queries: Arc<PendingQueries>,
    pub(super) clock: Clock,
    pub(super) push_client: HttpClient,
    agent_client: HttpClient,
    forwarders: Forwarders,
    user_rates: KeyedRateLimiter,
    agent_rates: KeyedRateLimiter,
    ready: watch::Sender<bool>,
}

impl Gateway {
    /// Returns the vhost's gateway, starting it on first use. Requires a Tokio runtime.
    pub(crate) fn for_vhost(http: &HttpContext) -> Arc<Self> {
        http.per_vhost(|| Self::start(http))
    }

    fn start(http: &HttpContext) -> Arc<Self> {
        // The settings were validated at startup.
        let settings = Settings::parse(&http.settings).unwrap_or_default();
        let (store, saves) = Store::new();
        let gateway = Arc::new(Self {
            http: http.clone(),
            agents: Arc::default(),
            tasks: Arc::new(TaskTable::new(settings.clone(), http.state().get())),
            store,
            converter: Converter::new(&http.adaptors),
            counters: http.state().get(),
            queries: Arc::default(),
            clock: Clock::new(http),
            push_client: HttpClient::for_server(http, settings.address_filter(), PUSH_TIMEOUT),
            agent_client: HttpClient::for_server(http, settings.address_filter(), settings.silence),
            forwarders: Forwarders::default(),
            user_rates: KeyedRateLimiter::new(RATES_MAX),
            agent_rates: KeyedRateLimiter::new(RATES_MAX),
            ready: watch::Sender::new(false),
            settings,
        });
        let tables = Tables {
            agents: Arc::clone(&gateway.agents),
            tasks: Arc::clone(&gateway.tasks),
            queries: Arc::clone(&gateway.queries),
        };
        let (recovered, on_recovery) = watch::channel(false);
        task::spawn(Writer::new(http, tables, gateway.clock).run(saves, recovered));
        task::spawn(Arc::clone(&gateway).resume(on_recovery));
        view::register(&gateway);
        OwnedServices::register(http, &gateway);
        gateway
    }

    /// Restarts forwarding and push notifications once the stored state is recovered.
    async fn resume(self: Arc<Self>, mut recovered: watch::Receiver<bool>) {
        if recovered.wait_for(|recovered| *recovered).await.is_err() {
            return;
        }
        for agent in self.agents.list() {
            self.update_forwarder(&agent.name);
        }
        for (key, name) in self.tasks.active_push_configs() {
            notify::spawn(&self, key, name);
        }
        self.ready.send_replace(true);
    }

    /// Follows whether the user who supplied a URL still passes `is_owner` and has all of `permissions` on the
    /// agent.
    fn owner_access(
        &self,
        owner: &Owner,
        agent: &str,
        permissions: &'static [Access],
        is_owner: impl Fn(&Principal) -> bool + Send + Sync + 'static,
    ) -> OwnerAccess {
        let queue = request_queue(agent);
        let vhost = self.http.vhost.clone();
        OwnerAccess::of(&self.http, owner, &format!("A2A delivery for agent {agent}"), move |principal| {
            let Ok(queue) = &queue else { return false };
            is_owner(principal)
                && permissions
                    .iter()
                    .all(|access| principal.check(*access, Kind::Queue, queue, &vhost).is_ok())
        })
    }

    /// Follows whether a login that can see the task may still call its agent.
    pub(super) fn task_access(&self, record: &TaskRecord, push: &PushConfig) -> OwnerAccess {
        let tasks = Arc::clone(&self.tasks);
        let owner =
            serde_json::from_value(push.owner.clone()).unwrap_or_else(|_| Owner::named(&record.owner, None));
        let key = record.key.clone();
        let account = record.account;
        let created_ms = record.created_ms;
        self.owner_access(&owner, &record.agent, &[Access::Write], move |principal| {
            // A successor may have inherited the task in the meantime.
            let account = tasks.snapshot(&key, View::SUMMARY).map_or(account, |task| task.record.account);
            // These are the tests of `TaskTable::inherit` and `TaskTable::resolve_legacy_tasks`. Those reassign
            // tasks, which only a request of the successor may do.
            let is_own_account = |id| id == principal.session_account() || principal.continues_account(id);
            let is_own_legacy_task = || created_ms > principal.predecessor_deleted_ms();
            account.map_or_else(is_own_legacy_task, is_own_account)
        })
    }

    /// Deletes the forwarder, the record and the queue of an agent that has left the registry.
    pub(crate) async fn finish_removal(&self, name: &str) -> Result<(), Fault> {
        self.update_forwarder(name);
        self.store.save_agent(name).await?;
        let delete = Define::DeleteQueue { name: request_queue(name)?, if_unused: false, if_empty: false };
        self.call_broker(Request::Define(delete)).await?;
        Ok(())
    }

    /// Starts, restarts or stops an agent's forwarder to match its registration.
    pub(crate) fn update_forwarder(&self, name: &str) {
        let forwarder = self.agents.get(name).and_then(|agent| {
            let url = agent.endpoint()?;
            let sink = self.settings.sink(url).inspect_err(|error| {
                tracing::warn!(%error, agent = name, "agent URL is not allowed by the current settings");
            });
            Some(Forwarder {
                sink: sink.ok()?,
                access: self.owner_access(&agent.owner, name, &[Access::Configure, Access::Read], |_| true),
                warnings: LogLimit::new(REPLY_WARNING_INTERVAL, REPLY_WARNING_BURST),
                agent,
                agents: Arc::clone(&self.agents),
                http: self.http.clone(),
                tasks: Arc::clone(&self.tasks),
                converter: self.converter.clone(),
                clock: self.clock,
                client: self.agent_client.clone(),
            })
        });
        self.forwarders.set(name, forwarder);
    }

    /// Waits until the stored state is recovered.
    pub(crate) async fn ready(&self) -> Result<(), Fault> {
        match timeout(LOAD_TIMEOUT, self.ready.subscribe().wait_for(|ready| *ready)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Fault::new(FaultKind::Unavailable, "The gateway is starting")),
        }
    }

    /// Checks that the caller may call the agent, and applies the rate limits.
    pub(crate) fn admit(&self, caller: &Caller, agent: &str) -> Result<(), Fault> {
        // The gateway publishes the requests with its own permissions.
        let Client { broker, principal, vhost } = &caller.client;
        principal
            .check(Access::Write, Kind::Queue, &request_queue(agent)?, vhost)
            .inspect_err(|error| caller.client.report_refusal(error))?;
        broker.check_forwarding(principal, vhost, &request_queue(agent)?)?;
        // A user and a token may have the same name.
        let user_max = self.settings.requests_per_user_max;
        let account =
            if user_max > 0 { format!("{}:{}", caller.account, caller.name()) } else { String::new() };
        for (limiter, key, max, subject) in [
            (&self.user_rates, account.as_str(), user_max, "user"),
            (&self.agent_rates, agent, self.settings.requests_per_agent_max, "agent"),
        ] {
            if max > 0 && !limiter.try_acquire(key, max, Duration::from_millis(self.clock.now().steady_ms)) {
                let text = format!("The limit of {max} requests per second for this {subject} is exceeded");
                return Err(Fault::new(FaultKind::Limit, text));
            }
        }
        Ok(())
    }

    /// Sends a broker request with the gateway's own permissions.
    pub(crate) async fn call_broker(&self, request: Request) -> Result<Reply, BrokerError> {
        self.http.broker.call(&queues::principal(), &self.http.vhost, request).await
    }

    pub(crate) fn warn_ignored(&self, option: &str, reason: &'static str) {
        self.http.state().warn_ignored("a2a", option, reason);
    }
}

impl OwnedObjects for Gateway {
    fn clean_up(
        self: Arc<Self>,
        account: &Principal,
        cleanup: Cleanup,
    ) -> BoxFuture<'_, Option<Vec<String>>> {
        Box::pin(async move {
            self.ready().await.ok()?;
            if cleanup != Cleanup::Nothing {
                // A task without an account id may belong to a user or to a token of the name, so it is left to expire.
                let keys = self
                    .tasks
                    .delete(&|task| task.account.is_some() && account.is_owner(&task.owner, task.account));
                try_join_all(keys.iter().map(|key| self.store.save_task(key))).await.ok()?;
            }
            let mut agents = self.agents.list();
            agents.retain(|agent| agent.owner.is(account));
            while cleanup == Cleanup::Everything
                && let Some(agent) = agents.pop()
            {
                self.agents.update(&agent.name, |_| Ok(None)).ok()?;
                self.finish_removal(&agent.name).await.ok()?;
            }
            Some(agents.iter().map(|agent| format!("agent {}", agent.name)).collect())
        })
    }
}
