//! Lists of topics whose cost is bounded, however many topics a vhost has.

use std::ops::Range;

use framegate_broker::limits::TOPICS_LISTED_MAX;
use framegate_broker::{Name, Principal};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::rates::{Object, RateTable};
use crate::{Caller, Error, Management, ShardCall, ShardService, Topic};

/// The busiest topics that an incomplete list includes, so that sorting by rate finds them.
const BUSIEST_MAX: usize = 100;

/// The totals of the topics that a user may see in one vhost.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicCount {
    /// The vhost.
    pub vhost: String,
    /// The number of topics.
    pub topics: u64,
    /// The retained events.
    pub events: u64,
    /// The change of `events` per second. In a large vhost, it covers only the listed topics.
    #[serde(default)]
    pub events_rate: f64,
    /// The sum of the topics' subscribers, or `None` if the vhost is too large to read it.
    pub subscribers: Option<u64>,
    /// The vhost is large, and the totals omit topics that the user may see.
    is_incomplete: bool,
}

/// The order of a page of topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopicOrder {
    /// By vhost, and then by name.
    Vhost,
    /// By name.
    Name,
    /// By name, from the last to the first.
    NameDescending,
}

/// The topics that a list needs.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum TopicQuery {
    /// The topics at these positions.
    Page(TopicOrder, Range<usize>),
    /// At least the topics whose names contain all of these texts, in any letter case.
    Containing(Vec<String>),
}

/// The result of a [`TopicQuery`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicList {
    /// The requested page, or else topics by vhost and name that the caller must filter, sort and page.
    pub topics: Vec<Topic>,
    /// The number of all topics, if `topics` is the requested page.
    pub page_of: Option<usize>,
    /// Whether topics are missing, because a large vhost contributes only its first 10,000 matches and those
    /// that are declared, have groups or are the busiest.
    pub is_partial: bool,
}

#[derive(Clone, Serialize, Deserialize)]
struct CountTopics {
    principal: Principal,
    vhost: Option<String>,
}

impl ShardCall for CountTopics {
    const NAME: &'static str = "topics.count";
    type Output = Vec<TopicCount>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let vhost = self.vhost.as_deref().map(Name::new).transpose()?;
        let statistics = shard.broker().admin().summary(&self.principal, vhost.as_ref()).await?;
        let mut listed = statistics.topics.iter().peekable();
        let mut counts = Vec::new();
        let sample = shard.state().get::<RateTable>().latest();
        for summary in statistics.topic_summaries {
            let topics = std::iter::from_fn(|| listed.next_if(|topic| topic.vhost == summary.vhost));
            let mut subscribers = 0;
            let mut events_rate = 0.0;
            for topic in topics {
                subscribers += u64::from(topic.subscribers);
                events_rate += sample.growth(&Object::Topic(topic.vhost.clone(), topic.name.clone())).0;
            }
            counts.push(TopicCount {
                vhost: summary.vhost.to_string(),
                topics: summary.topics,
                events: summary.events,
                events_rate,
                subscribers: (!summary.is_large).then_some(subscribers),
                is_incomplete: summary.is_large && !summary.is_unrestricted,
            });
        }
        Ok(counts)
    }
}

#[derive(Serialize, Deserialize)]
struct SelectTopics {
    principal: Principal,
    vhost: String,
    selection: Selection,
}

#[derive(Serialize, Deserialize)]
enum Selection {
    Range(Range<usize>),
    /// The texts are lowercase.
    Containing(Vec<String>),
}

impl ShardCall for SelectTopics {
    const NAME: &'static str = "topics.select";
    type Output = TopicList;

    async fn run(self, shard: Management) -> Result<TopicList, Error> {
        let broker = shard.broker();
        let principal = &self.principal;
        let vhost = &Name::new(&self.vhost)?;
        let admin = shard.caller(principal.clone()).vhost(vhost)?;
        let texts = match self.selection {
            Selection::Range(range) => {
                let topics =
                    admin.describe_topics(&broker.admin().topic_range(principal, vhost, range).await?);
                return admin.once_durable(Ok(TopicList { topics, ..TopicList::default() })).await;
            }
            Selection::Containing(texts) => texts,
        };
        let matches = |name: &str| {
            let name = name.to_lowercase();
            texts.iter().all(|text| name.contains(text.as_str()))
        };
        let mut names = broker.admin().find_topics(principal, vhost, &matches, TOPICS_LISTED_MAX + 1).await?;
        let is_partial = names.len() > TOPICS_LISTED_MAX;
        if is_partial {
            names.pop();
            let busiest = shard.state().get::<RateTable>().latest().busiest_topics(vhost, BUSIEST_MAX);
            let prominent = admin.summary().await?.topics.into_iter().map(|topic| topic.name);
            names.extend(prominent.chain(busiest).filter(|name| matches(name)));
            names.sort();
            names.dedup();
        }
        let topics = admin.named_topics(&names).await?;
        admin.once_durable(Ok(TopicList { topics, page_of: None, is_partial })).await
    }
}

inventory::submit! { ShardService::of::<CountTopics>() }
inventory::submit! { ShardService::of::<SelectTopics>() }

/// These calls cover vhosts and need the role as [`Caller::topics`] does.
impl Caller {
    /// Returns the totals of each vhost that has topics, sorted by vhost.
    #[must_use]
    pub fn count_topics<'a>(
        &'a self,
        vhost: Option<&'a Name>,
    ) -> BoxFuture<'a, Result<Vec<TopicCount>, Error>> {
        Box::pin(async move {
            let call = CountTopics { principal: self.principal().clone(), vhost: vhost.map(Name::to_string) };
            let mut counts: Vec<_> = self.gather(vhost, call).await?.into_iter().flatten().collect();
            counts.sort_by(|a, b| a.vhost.cmp(&b.vhost));
            Ok(counts)
        })
    }

    /// Returns the topics for a list. Unless a vhost is large, these are simply all of them.
    #[must_use]
    pub fn select_topics<'a>(
        &'a self,
        vhost: Option<&'a Name>,
        query: TopicQuery,
    ) -> BoxFuture<'a, Result<TopicList, Error>> {
        Box::pin(async move {
            let counts = self.count_topics(vhost).await?;
            if !counts.iter().any(TopicCount::is_large) {
                return Ok(TopicList { topics: self.topics(vhost).await?, ..TopicList::default() });
            }
            let has_positions = |order| {
                (order == TopicOrder::Vhost || counts.len() == 1)
                    && !counts.iter().any(|count| count.is_incomplete)
            };
            let texts = match query {
                TopicQuery::Page(order, range) if has_positions(order) => {
                    return self.read_page(&counts, order, range).await;
                }
                TopicQuery::Page(..) => Vec::new(),
                TopicQuery::Containing(texts) => texts.iter().map(|text| text.to_lowercase()).collect(),
            };
            let mut list = TopicList::default();
            for count in &counts {
                let mut part = self.select(count, Selection::Containing(texts.clone())).await?;
                list.topics.append(&mut part.topics);
                list.is_partial |= part.is_partial;
            }
            Ok(list)
        })
    }

    async fn read_page(
        &self,
        counts: &[TopicCount],
        order: TopicOrder,
        mut range: Range<usize>,
    ) -> Result<TopicList, Error> {
        let total: usize = counts.iter().map(|count| count.topics as usize).sum();
        if order == TopicOrder::NameDescending {
            range = total.saturating_sub(range.end)..total.saturating_sub(range.start);
        }
        let mut topics = Vec::new();
        for count in counts {
            let length = count.topics as usize;
            let within = range.start..range.end.min(length);
            if !within.is_empty() {
                topics.append(&mut self.select(count, Selection::Range(within)).await?.topics);
            }
            range = range.start.saturating_sub(length)..range.end.saturating_sub(length);
        }
        if order == TopicOrder::NameDescending {
            topics.reverse();
        }
        Ok(TopicList { topics, page_of: Some(total), is_partial: false })
    }

    async fn select(&self, count: &TopicCount, selection: Selection) -> Result<TopicList, Error> {
        if count.is_large() {
            let call =
                SelectTopics { principal: self.principal().clone(), vhost: count.vhost.clone(), selection };
            return self.management().call_vhost(&count.vhost, call).await;
        }
        // Positions count only the topics that the user may see.
        let mut topics = self.topics(Some(&Name::new(&count.vhost)?)).await?;
        if let Selection::Range(range) = selection {
            topics = topics.into_iter().take(range.end).skip(range.start).collect();
        }
        Ok(TopicList { topics, ..TopicList::default() })
    }
}

impl TopicCount {
    fn is_large(&self) -> bool {
        self.subscribers.is_none()
    }
}
