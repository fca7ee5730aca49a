//! The task that posts events of one vhost's jobs. It is a client of the broker like others, and watches jobs only while an enabled web hook
//! wants to hear of them.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::post::{Idle, Sender, Sink};
use framegate_broker::{
    Access, BrokerError, Connection, Effect, JobEvent, JobList, JobReply, JobRequest, JobWatch, Kind, Name,
    Principal, Reply, Request, RequestId,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::sleep;

use super::backlog::{Backlog, HOOK_BYTES_MAX, VHOST_BYTES_MAX};
use super::delivery::{Notice, Receiver};
use super::{HOOKS, Hook, status};
use crate::clock::stopped;
use crate::limits::{HOOK_AGAIN, HOOK_EVENTS_WAITING_MAX, HOOK_REQUESTS_MAX, HOOK_TIME, HOOKS_MAX};
use crate::news::Hub;
use crate::settings::Settings;

/// Counts changes of web hooks; whoever made one says so.
static CHANGES: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::channel(0).0);

const LIST: RequestId = RequestId(1);
const WATCH: RequestId = RequestId(2);

/// A web hook was made, changed or removed.
pub(crate) fn changed() {
    CHANGES.send_modify(|changes| *changes += 1);
}

/// Starts the task. Must be called on the runtime.
pub(crate) fn start(context: &HttpContext) {
    let settings = Settings::read(&context.settings).unwrap_or_default();
    let sender = Arc::new(Sender::new(settings.guard(), HOOK_TIME));
    let engine = Engine {
        context: context.clone(),
        sender,
        hooks: HashMap::new(),
        watches: false,
        backlog: Backlog::new(VHOST_BYTES_MAX),
    };
    tokio::spawn(engine.run());
}

/// A web hook and the way to its receiver.
struct Line {
    hook: Hook,
    reader: Principal,
    backlog: Backlog,
    /// Ends the worker with its value.
    events: mpsc::Sender<Queued>,
}

/// An event that waits for a receiver, with its room in the backlogs of the webhook and of the vhost.
struct Queued {
    notice: Arc<Notice>,
    _room: (OwnedSemaphorePermit, Arc<OwnedSemaphorePermit>),
}

struct Engine {
    context: HttpContext,
    sender: Arc<Sender>,
    hooks: HashMap<String, Line>,
    watches: bool,
    backlog: Backlog,
}

impl Engine {
    async fn run(mut self) {
        loop {
            tokio::select! {
                () = stopped(self.context.stopping.clone()) => return,
                ended = self.serve() => {
                    if let Err(error) = ended {
                        tracing::warn!(%error, "web hooks of jobs: the broker is asked again");
                    }
                }
            }
            sleep(HOOK_AGAIN).await;
        }
    }

    /// Until the broker ends the connection.
    async fn serve(&mut self) -> Result<(), BrokerError> {
        let owner = Principal::internal(Name::from_static(HOOKS));
        let (connection, mut outbox) =
            self.context.broker.connect(&owner, &self.context.vhost, "web hooks of jobs")?;
        self.watches = false;
        let mut changes = CHANGES.subscribe();
        ask_for_hooks(&connection).await?;
        loop {
            tokio::select! {
                changed = changes.changed() => {
                    if changed.is_ok() {
                        ask_for_hooks(&connection).await?;
                    }
                }
                effects = outbox.recv() => {
                    let Some(effects) = effects else { return Ok(()) };
                    let mut bytes = 0;
                    for effect in effects {
                        bytes += self.effect(&connection, effect).await?;
                    }
                    if bytes > 0 {
                        connection.written(bytes);
                    }
                }
            }
        }
    }

    /// Gives the bytes that count against the connection's window.
    async fn effect(&mut self, connection: &Connection, effect: Effect) -> Result<usize, BrokerError> {
        match effect {
            Effect::Reply(LIST, Ok(Reply::Job(JobReply::Jobs(jobs)))) => {
                let hooks = jobs.iter().filter_map(|info| Hook::read(&info.frame)).collect();
                self.take(hooks);
                let wanted = self.hooks.values().any(|line| line.hook.enabled);
                if wanted != std::mem::replace(&mut self.watches, wanted) {
                    let watch = wanted.then(JobWatch::default);
                    submit(connection, WATCH, JobRequest::Watch(watch)).await?;
                }
                // whoever reads that it counts finds that its events are watched
                let enabled = self.hooks.values().filter(|line| line.hook.enabled).count();
                status::count(&self.context.vhost, self.hooks.len(), enabled);
                Ok(0)
            }
            Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => {
                self.tell(&event);
                Ok(event.window_bytes())
            }
            Effect::Reply(_, Err(error)) => Err(error),
            _ => Ok(0),
        }
    }

    /// These are the web hooks from now on.
    fn take(&mut self, hooks: Vec<Hook>) {
        let mut before = std::mem::take(&mut self.hooks);
        for hook in hooks {
            let line = match before.remove(&hook.id) {
                Some(line) => Line { hook, ..line },
                None => match self.open(&hook) {
                    Some(events) => Line {
                        reader: hook.reader(&self.context.vhost),
                        hook,
                        events,
                        backlog: Backlog::new(HOOK_BYTES_MAX),
                    },
                    None => continue,
                },
            };
            self.hooks.insert(line.hook.id.clone(), line);
        }
        before.keys().for_each(|id| status::forget(id));
    }

    fn open(&self, hook: &Hook) -> Option<mpsc::Sender<Queued>> {
        let sink = Sink::parse(&hook.url, true).ok()?;
        let (events, waiting) = mpsc::channel(HOOK_EVENTS_WAITING_MAX);
        let (hook, sender) = (hook.clone(), Arc::clone(&self.sender));
        let (idle, hub) = (Idle::default(), Hub::of(&self.context.vhost));
        tokio::spawn(work(Arc::new(Receiver { hook, sink, sender, idle, hub }), waiting));
        Some(events)
    }

    fn tell(&self, event: &JobEvent) {
        let Some(notice) = Notice::of(event).map(Arc::new) else { return };
        let vhost_room = self.backlog.reserve(notice.body.len()).map(Arc::new);
        for line in self.hooks.values().filter(|line| line.hook.wants(notice.event, &event.queue)) {
            if line.reader.check(Access::Read, Kind::Queue, &event.queue, &self.context.vhost).is_err() {
                continue;
            }
            let room = line.backlog.reserve(notice.body.len()).zip(vhost_room.clone());
            let queued = room.map(|room| Queued { notice: Arc::clone(&notice), _room: room });
            if queued.is_none_or(|queued| line.events.try_send(queued).is_err()) {
                tracing::warn!(url = line.hook.url, "a web hook is too slow: an event is not sent to it");
                status::note(&line.hook.id, None);
            }
        }
    }
}

/// Sends what comes, several at once, until the web hook is gone.
async fn work(receiver: Arc<Receiver>, mut waiting: mpsc::Receiver<Queued>) {
    let places = Arc::new(Semaphore::new(HOOK_REQUESTS_MAX));
    while let Some(queued) = waiting.recv().await {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        let receiver = Arc::clone(&receiver);
        tokio::spawn(async move {
            receiver.deliver(&queued.notice).await;
            drop((place, queued));
        });
    }
}

async fn ask_for_hooks(connection: &Connection) -> Result<(), BrokerError> {
    let (queue, states) = (Name::from_static(HOOKS), Vec::new());
    let list = JobList { queue, states, held_back: false, offset: 0, max: HOOKS_MAX, descending: false };
    submit(connection, LIST, JobRequest::List(list)).await
}

async fn submit(connection: &Connection, id: RequestId, request: JobRequest) -> Result<(), BrokerError> {
    connection.submit(vec![(id, Request::Job(Box::new(request)))]).await
}
