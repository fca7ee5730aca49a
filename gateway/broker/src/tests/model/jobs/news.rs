//! What somebody who watches the jobs of all queues hears: of each job everything, in order, and nothing that a crash could undo.

use super::Model;
use crate::tests::model::Gate;
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{JobEvent, JobEventKind};

/// Something that is to be heard.
#[derive(Debug, Clone)]
pub(crate) struct News {
    queue: Name,
    id: Option<JobId>,
    what: String,
    gate: Gate,
}

impl Model {
    /// Something happened to a job, or to a queue of them.
    pub(super) fn news(&mut self, queue: &Name, id: Option<&JobId>, what: &JobEventKind) {
        self.count_event(queue, what);
        let pass = self.pass();
        let gate = match what {
            JobEventKind::Pushed | JobEventKind::Failed { .. } => Gate::Logged(pass),
            _ => Gate::Behind(pass),
        };
        self.news.push(News { queue: queue.clone(), id: id.cloned(), what: format!("{what:?}"), gate });
    }

    /// Of a job of which nothing was heard before: this?
    pub(crate) fn accept_news(&mut self, event: &JobEvent) -> Result<(), String> {
        let what = format!("{:?} of {:?} in {}", event.kind, event.id, event.queue);
        let is_its = |news: &News| news.queue == event.queue && news.id == event.id;
        if !self.news.iter().any(is_its)
            && let Some(id) = &event.id
        {
            // one that was gone before anybody was told its name
            let is_unnamed = |id: &JobId| id.starts_with("unnamed ");
            let mut ids = self.news.iter().filter(|news| news.queue == event.queue).flat_map(|n| &n.id);
            let unnamed = ids.find(|id| is_unnamed(id)).cloned();
            unnamed.iter().for_each(|unnamed| self.name_news(unnamed, id));
        }
        let at = self.news.iter().position(is_its).ok_or_else(|| format!("{what}, which did not happen"))?;
        let news = self.news.remove(at);
        if news.what != format!("{:?}", event.kind) {
            return Err(format!("{what}, not {}", news.what));
        }
        if self.lo(news.gate) > self.durable {
            return Err(format!("{what} before it is durable"));
        }
        self.met("news of a job");
        Ok(())
    }

    /// Nothing that is durable was kept from whoever watches.
    pub(crate) fn all_news_heard(&self) -> Result<(), String> {
        match self.news.iter().find(|news| self.hi(news.gate) <= self.durable) {
            Some(news) => Err(format!("nobody heard of {news:?}")),
            None => Ok(()),
        }
    }

    /// A job has got its name.
    pub(super) fn name_news(&mut self, unnamed: &JobId, id: &JobId) {
        let its = self.news.iter_mut().filter(|news| news.id.as_ref() == Some(unnamed));
        its.for_each(|news| news.id = Some(JobId::clone(id)));
    }
}
