//! Subscribers that are posted to: a URL is a member of a consumer group, as a connection would be, so that the broker remembers what it
//! has taken, when a failed event is tried again and what is a dead letter (reference `eventmesh.md` 4.8).

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use framegate_adaptor_api::post::{Guard, Sender, Sink};
use framegate_adaptor_api::{Adaptors, Client, HttpContext};
use framegate_broker::{
    Access, Broker, BrokerError, Define, GroupSpec, InternalQueue, Kind, Name, Principal, Request,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::answer::Refusal;
use super::hook_worker::Worker;
use super::ledger::{Ledger, Record};
use crate::groups;
use crate::limits::{HOOK_TIME_MAX, HOOKS_MAX, SWEEP_INTERVAL};
use crate::settings::Settings;
use crate::topics::Mode;

/// The queue that keeps them.
const QUEUE: &str = "framegate.eventmesh.hooks";

framegate_adaptor_api::inventory::submit! { InternalQueue::private(QUEUE) }

/// What a URL is posted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Shape {
    /// A form, as the first HTTP protocol has it. Its subscriber lives as long as it sends heartbeats.
    Form,
    /// A structured CloudEvent, signed when there is a secret.
    Event {
        /// Key of the signature.
        secret: Option<String>,
    },
}

/// Who is posted to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) url: String,
    pub(crate) group: String,
}

/// A subscription as it is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hook {
    pub(crate) id: String,
    /// The user that made it, whose rights count.
    pub(crate) user: String,
    pub(crate) target: Target,
    pub(crate) topic: String,
    is_broadcast: bool,
    /// Its events are calls, which want a reply.
    pub(crate) is_call: bool,
    pub(crate) shape: Shape,
}

impl Record for Hook {
    fn id(&self) -> &str {
        &self.id
    }
}

impl Hook {
    /// The group that it is a member of; that of a broadcast is its own.
    ///
    /// # Errors
    /// A name that cannot be one.
    pub(crate) fn group(&self) -> Result<GroupSpec, BrokerError> {
        let name = match self.is_broadcast {
            true => format!("eventmesh.hook.{}", self.id),
            false => self.target.group.clone(),
        };
        groups::group(&Name::topic(&self.topic)?, Name::declared(&name)?)
    }

    fn is_same(&self, other: &Self) -> bool {
        (&self.user, &self.target, &self.topic) == (&other.user, &other.target, &other.topic)
    }
}

struct Running {
    hook: Arc<Hook>,
    heard: Instant,
    worker: AbortHandle,
}

impl Drop for Running {
    /// What is under way is given back, and goes to other members.
    fn drop(&mut self) {
        self.worker.abort();
    }
}

/// All of a vhost.
pub(crate) struct Hooks {
    running: Arc<Mutex<HashMap<String, Running>>>,
    ledger: Ledger<Hook>,
    broker: Broker,
    vhost: Name,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Hooks {
    /// Reads what is kept and begins to post. Must be called on the runtime.
    pub(crate) fn start(context: &HttpContext, settings: &Settings) -> Arc<Self> {
        let running = Arc::<Mutex<HashMap<String, Running>>>::default();
        let (broker, vhost) = (context.broker.clone(), context.vhost.clone());
        let sender = Arc::new(Sender::new(Guard::new(settings.hook_addresses.clone()), HOOK_TIME_MAX));
        let adaptors: Adaptors = context.adaptors.clone();
        let found = {
            let (running, broker, vhost) = (Arc::clone(&running), broker.clone(), vhost.clone());
            move |hook: Hook| {
                let hook = Arc::new(hook);
                let worker = Worker {
                    hook: Arc::clone(&hook),
                    broker: broker.clone(),
                    vhost: vhost.clone(),
                    adaptors: adaptors.clone(),
                    sender: Arc::clone(&sender),
                };
                let worker = tokio::spawn(worker.run()).abort_handle();
                let id = hook.id.clone();
                lock(&running).insert(id, Running { hook, heard: Instant::now(), worker });
            }
        };
        let ledger = Ledger::start(&broker, &vhost, QUEUE, found);
        let hooks = Arc::new(Self { running, ledger, broker, vhost });
        tokio::spawn(Arc::clone(&hooks).sweep(settings.subscription_idle, context.stopping.clone()));
        hooks
    }

    /// Subscribes a URL to a topic; again is the same subscription.
    ///
    /// # Errors
    /// 400 for a URL that cannot be posted to, 403 for a topic that the client may not read, 429, and what the broker answers.
    pub(crate) async fn subscribe(
        &self,
        client: &Client,
        target: &Target,
        (topic, mode, is_call): (&str, Mode, bool),
        shape: &Shape,
    ) -> Result<(), Refusal> {
        Sink::parse(&target.url, true)
            .map_err(|reason| Refusal::bad(format!("url '{}' {reason}", target.url)))?;
        let hook = Hook {
            id: Uuid::new_v4().to_string(),
            user: client.principal.name().to_string(),
            target: target.clone(),
            topic: topic.to_owned(),
            is_broadcast: mode == Mode::Broadcasting,
            is_call,
            shape: shape.clone(),
        };
        let group = hook.group()?;
        client.principal.check(Access::Read, Kind::Topic, &group.topic, &client.vhost)?;
        self.ledger.loaded().await;
        {
            let mut running = lock(&self.running);
            if let Some(known) = running.values_mut().find(|known| known.hook.is_same(&hook)) {
                known.heard = Instant::now();
                return Ok(());
            }
            if running.len() >= HOOKS_MAX {
                return Err(BrokerError::Limit { what: "subscribers by URL", max: HOOKS_MAX as u64 }.into());
            }
        }
        // from now on, however long its worker takes to begin
        match client.call(Request::Define(Define::Group(group))).await {
            Ok(_) | Err(BrokerError::Inequivalent { .. } | BrokerError::Forbidden { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(self.ledger.put(hook).await?)
    }

    /// Ends subscriptions of a URL, those to `topics` or all. How many there were.
    pub(crate) async fn remove(&self, client: &Client, target: &Target, topics: Option<&[String]>) -> usize {
        self.ledger.loaded().await;
        let user = client.principal.name();
        self.end(|running| {
            let hook = &running.hook;
            hook.user == user.as_str()
                && hook.target == *target
                && topics.is_none_or(|topics| topics.contains(&hook.topic))
        })
        .await
    }

    async fn end(&self, ends: impl Fn(&Running) -> bool) -> usize {
        let gone: Vec<Running> =
            lock(&self.running).extract_if(|_, running| ends(running)).map(|(_, r)| r).collect();
        for Running { hook, .. } in &gone {
            self.ledger.remove(&hook.id).await;
            if let Some(group) = hook.group().ok().filter(|_| hook.is_broadcast) {
                let delete = Define::DeleteGroup { topic: group.topic, group: group.name };
                let keeper = Principal::unrestricted(Name::from_static(QUEUE));
                // it may be gone already
                let _ = self.broker.call(&keeper, &self.vhost, Request::Define(delete)).await;
            }
        }
        gone.len()
    }

    /// The subscriber at a URL lives.
    pub(crate) fn touch(&self, client: &Client, url: &str) {
        let user = client.principal.name();
        for running in lock(&self.running).values_mut() {
            if running.hook.target.url == url && running.hook.user == user.as_str() {
                running.heard = Instant::now();
            }
        }
    }

    /// Ends subscriptions whose clients send no heartbeat any more.
    async fn sweep(self: Arc<Self>, idle: Duration, mut stopping: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                () = sleep(SWEEP_INTERVAL.min(idle)) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            self.end(|running| running.hook.shape == Shape::Form && running.heard.elapsed() >= idle).await;
        }
    }
}
