//! Lists that gather the objects of one vhost, or of all vhosts on all shards.

use std::marker::PhantomData;

use framegate_broker::policy::PolicyKind;
use framegate_broker::{BrokerError, Kind, Name, Principal};
use futures_util::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::problem::RecentProblem;
use crate::rates::{Object, RateTable, counts};
use crate::{
    Binding, Caller, Consumer, Error, Exchange, Group, Management, Overview, PolicyEntry, Queue, Role,
    ShardCall, ShardService, Topic, VhostAdmin,
};

/// A read may wait for a sync, so the reads of many vhosts must share one.
const CONCURRENT_READS_MAX: usize = 64;

/// An object that is listed per vhost.
trait Listed: Serialize + DeserializeOwned + Send + Sized + 'static {
    const SERVICE: &'static str;

    fn read(vhost: &VhostAdmin, since_ms: u64) -> impl Future<Output = Result<Vec<Self>, Error>> + Send;
}

/// Lists the objects of one vhost, or of every vhost of the shard that the user may enter.
#[derive(Serialize, Deserialize)]
struct List<T> {
    principal: Principal,
    vhost: Option<String>,
    /// The start of the time that a list of problems covers.
    #[serde(default)]
    since_ms: u64,
    #[serde(skip)]
    kind: PhantomData<fn() -> T>,
}

impl<T> Clone for List<T> {
    fn clone(&self) -> Self {
        Self { principal: self.principal.clone(), vhost: self.vhost.clone(), ..*self }
    }
}

impl<T: Listed> ShardCall for List<T> {
    const NAME: &'static str = T::SERVICE;
    /// The objects of each vhost.
    type Output = Vec<(String, Vec<T>)>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let caller = shard.caller(self.principal);
        if let Some(vhost) = self.vhost {
            let rows = read_vhost(&caller, &Name::new(&vhost)?, self.since_ms).await?;
            return Ok(vec![(vhost, rows)]);
        }
        let mut lists = Vec::new();
        let local = caller.local_vhosts();
        for vhosts in local.chunks(CONCURRENT_READS_MAX) {
            let mut reads = Vec::new();
            for vhost in vhosts {
                reads.push(read_vhost::<T>(&caller, vhost, self.since_ms));
            }
            let results = join_all(reads).await;
            for (vhost, result) in vhosts.iter().zip(results) {
                match result {
                    Ok(rows) => lists.push((vhost.to_string(), rows)),
                    // The vhost was deleted meanwhile.
                    Err(error)
                        if matches!(
                            error.broker(),
                            Some(BrokerError::NotFound { kind: Kind::Vhost, .. })
                        ) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(lists)
    }
}

async fn read_vhost<T: Listed>(caller: &Caller, vhost: &Name, since_ms: u64) -> Result<Vec<T>, Error> {
    T::read(&caller.vhost(vhost)?, since_ms).await
}

/// Implements [`Listed`] and registers its service.
macro_rules! listed {
    ($($row:ty, $service:literal, |$vhost:ident| $read:expr;)*) => {$(
        impl Listed for $row {
            const SERVICE: &'static str = $service;

            async fn read($vhost: &VhostAdmin, _: u64) -> Result<Vec<Self>, Error> {
                $read
            }
        }

        impl $row {
            /// Calls [`Caller::gather_rows`] from code that is not generic, so that it is compiled only in this crate.
            fn list<'a>(caller: &'a Caller, vhost: Option<&'a Name>) -> BoxFuture<'a, Result<Vec<Self>, Error>> {
                Box::pin(caller.gather_rows(vhost, 0))
            }
        }

        inventory::submit! { ShardService::of::<List<$row>>() }
    )*};
}

/// Distinguishes operator policies, which are listed by a service of their own.
#[derive(Serialize, Deserialize)]
struct OperatorPolicy(PolicyEntry);

#[derive(Serialize, Deserialize)]
struct SchemaEntry(Value);

listed! {
    Queue, "list.queues", |vhost| vhost.queues().await;
    Exchange, "list.exchanges", |vhost| vhost.exchanges().await;
    Binding, "list.bindings", |vhost| vhost.bindings(None, None).await;
    Topic, "list.topics", |vhost| vhost.once_durable(vhost.topics().await).await;
    Group, "list.groups", |vhost| vhost.groups(None).await;
    Consumer, "list.consumers", |vhost| vhost.consumers().await;
    PolicyEntry, "list.policies", |vhost| vhost.once_durable(Ok(vhost.policies(PolicyKind::Regular))).await;
    OperatorPolicy, "list.operator_policies",
        |vhost| vhost.once_durable(Ok(vhost.policies(PolicyKind::Operator).into_iter().map(OperatorPolicy).collect())).await;
    SchemaEntry, "list.schemas",
        |vhost| vhost.once_durable(Ok(vhost.schemas().into_iter().map(SchemaEntry).collect())).await;
}

impl Listed for RecentProblem {
    const SERVICE: &'static str = "list.problems";

    async fn read(vhost: &VhostAdmin, since_ms: u64) -> Result<Vec<Self>, Error> {
        vhost.problems(since_ms).await
    }
}

inventory::submit! { ShardService::of::<List<RecentProblem>>() }

/// Summarizes one vhost, or every vhost of the shard that the user may enter.
#[derive(Clone, Serialize, Deserialize)]
struct Summarize {
    principal: Principal,
    vhost: Option<String>,
}

impl ShardCall for Summarize {
    const NAME: &'static str = "overview";
    type Output = Overview;

    async fn run(self, shard: Management) -> Result<Overview, Error> {
        let caller = shard.caller(self.principal);
        let mut overview = Overview::default();
        let selected = self.vhost.as_deref().map(Name::new).transpose()?;
        let Some(vhost) = selected.clone().or_else(|| caller.local_vhosts().pop()) else {
            return Ok(overview);
        };
        overview.totals = caller.vhost(&vhost)?.client().queries().stats().await?.into();
        let table = shard.state().get::<RateTable>();
        let statistics = shard.broker().admin().summary(caller.principal(), selected.as_ref()).await?;
        let mut summed = Vec::new();
        for (object, mut counts) in counts(statistics) {
            match &object {
                Object::AllTopics(vhost) => summed.push(vhost.clone()),
                Object::Topic(vhost, _) if summed.contains(vhost) => continue,
                _ => {}
            }
            let mut rates = table.get(&object);
            if matches!(object, Object::Group(..)) {
                // The group's topic has counted these publishes.
                counts.published = 0;
                rates.published = 0.0;
            }
            overview.messages += counts;
            overview.rates += rates;
        }
        Ok(overview)
    }
}

inventory::submit! { ShardService::of::<Summarize>() }

/// Each list covers `vhost`, or every vhost that the user may enter if that is `None`. It needs
/// [`Role::Viewer`], omits the objects that the user may not see, and fails with 503 if a shard is
/// unavailable. Rows are sorted by vhost and then by name.
impl Caller {
    /// Returns the totals, counts and rates.
    pub fn overview<'a>(&'a self, vhost: Option<&'a Name>) -> BoxFuture<'a, Result<Overview, Error>> {
        Box::pin(async move {
            let call = Summarize { principal: self.principal().clone(), vhost: vhost.map(Name::to_string) };
            let mut sum = Overview::default();
            self.gather(vhost, call).await?.into_iter().for_each(|overview| sum += overview);
            Ok(sum)
        })
    }

    /// Lists the queues.
    pub async fn queues(&self, vhost: Option<&Name>) -> Result<Vec<Queue>, Error> {
        Queue::list(self, vhost).await
    }

    /// Lists the exchanges.
    pub async fn exchanges(&self, vhost: Option<&Name>) -> Result<Vec<Exchange>, Error> {
        Exchange::list(self, vhost).await
    }

    /// Lists the bindings.
    pub async fn bindings(&self, vhost: Option<&Name>) -> Result<Vec<Binding>, Error> {
        Binding::list(self, vhost).await
    }

    /// Lists all topics and streams. [`Self::select_topics`] is bounded instead.
    pub async fn topics(&self, vhost: Option<&Name>) -> Result<Vec<Topic>, Error> {
        Topic::list(self, vhost).await
    }

    /// Lists the consumer groups.
    pub async fn groups(&self, vhost: Option<&Name>) -> Result<Vec<Group>, Error> {
        Group::list(self, vhost).await
    }

    /// Lists the consumers.
    pub async fn consumers(&self, vhost: Option<&Name>) -> Result<Vec<Consumer>, Error> {
        Consumer::list(self, vhost).await
    }

    /// Lists the policies of one kind.
    pub async fn policies(&self, kind: PolicyKind, vhost: Option<&Name>) -> Result<Vec<PolicyEntry>, Error> {
        if kind != PolicyKind::Operator {
            return PolicyEntry::list(self, vhost).await;
        }
        Ok(OperatorPolicy::list(self, vhost)
            .await?
            .into_iter()
            .map(|OperatorPolicy(policy)| policy)
            .collect())
    }

    /// Lists the payload schemas, in the form of [`VhostAdmin::schema`].
    pub async fn schemas(&self, vhost: Option<&Name>) -> Result<Vec<Value>, Error> {
        Ok(SchemaEntry::list(self, vhost).await?.into_iter().map(|SchemaEntry(entry)| entry).collect())
    }

    /// Lists the problems since a Unix time in milliseconds, newest first. This needs [`Role::Monitor`].
    pub fn problems<'a>(
        &'a self,
        vhost: Option<&'a Name>,
        since_ms: u64,
    ) -> BoxFuture<'a, Result<Vec<RecentProblem>, Error>> {
        Box::pin(async move {
            let mut problems: Vec<RecentProblem> = self.gather_rows(vhost, since_ms).await?;
            problems.sort_by_key(|problem| std::cmp::Reverse(problem.last_ms));
            Ok(problems)
        })
    }

    async fn gather_rows<T: Listed>(&self, vhost: Option<&Name>, since_ms: u64) -> Result<Vec<T>, Error> {
        let principal = self.principal().clone();
        let call = List { principal, vhost: vhost.map(Name::to_string), since_ms, kind: PhantomData };
        let mut lists: Vec<(String, Vec<T>)> =
            self.gather(vhost, call).await?.into_iter().flatten().collect();
        lists.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(lists.into_iter().flat_map(|(_, rows)| rows).collect())
    }

    /// Runs a read-only call on the shard of `vhost`, or on all shards.
    pub(crate) async fn gather<C: ShardCall + Clone>(
        &self,
        vhost: Option<&Name>,
        call: C,
    ) -> Result<Vec<C::Output>, Error> {
        self.require(Role::Viewer)?;
        let management = self.management();
        match vhost {
            Some(vhost) => Ok(vec![management.call_vhost(vhost, call).await?]),
            None if management.shards().count() == 1 => Ok(vec![call.run(management.clone()).await?]),
            None => management.shards().call_all(call).await,
        }
    }

    fn local_vhosts(&self) -> Vec<Name> {
        let mut vhosts = self.management().broker().admin().vhosts();
        vhosts.retain(|vhost| self.principal().may_enter(vhost));
        vhosts
    }
}
