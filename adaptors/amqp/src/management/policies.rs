//! Policies, operator policies, and the list of runtime parameters that RabbitMQ keeps the latter in.

use framegate_broker::Name;
use framegate_broker::policy::{Policy, PolicyKind};
use framegate_management::{Error, Management, ShardCall, ShardService};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::error::{ApiError, ApiResult, changed, no_content};
use super::limits::{MAX_CONNECTIONS, MAX_QUEUES};
use super::request::{Call, identity};
use super::tables::present;

/// The `component` of a parameter that holds an operator policy.
pub(super) const OPERATOR_POLICY: &str = "operator_policy";
/// The `component` of the parameter that holds a vhost's limits.
pub(super) const VHOST_LIMITS: &str = "vhost-limits";

/// The policies and limits of one vhost.
#[derive(Serialize, Deserialize)]
pub(super) struct VhostPolicies {
    pub(super) name: String,
    pub(super) policies: Vec<Value>,
    operator_policies: Vec<Value>,
    pub(super) limits: Map<String, Value>,
}

impl VhostPolicies {
    /// Reads a vhost of this shard.
    pub(super) fn read(shard: &Management, vhost: &Name) -> Result<Self, Error> {
        let store = shard.broker().admin().policies(vhost);
        let rows = |kind| store.list(kind).iter().map(|policy| row(vhost, policy)).collect();
        let max_connections = identity(shard)?.directory().vhost(vhost).and_then(|v| v.max_connections);
        Ok(Self {
            name: vhost.to_string(),
            policies: rows(PolicyKind::Regular),
            operator_policies: rows(PolicyKind::Operator),
            limits: present([
                (MAX_CONNECTIONS, max_connections.map(Value::from)),
                (MAX_QUEUES, store.max_queues().map(Value::from)),
            ]),
        })
    }

    /// Reads the vhost in the path, or else every vhost that the user may enter.
    pub(super) async fn gather(call: &Call) -> ApiResult<Vec<Self>> {
        let management = call.caller.management();
        if let Some(vhost) = call.scope()? {
            let policies = Self::read(management, &vhost)?;
            management.broker().admin().wait_until_durable().await?;
            return Ok(vec![policies]);
        }
        let vhosts = management.shards().call_all(ListPolicies {}).await?.into_iter().flatten();
        let mut vhosts: Vec<Self> = vhosts.filter(|v| call.caller.principal().may_enter(&v.name)).collect();
        vhosts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(vhosts)
    }

    /// Returns the operator policies and the limits as runtime parameters.
    pub(super) fn parameters(&self) -> Vec<Value> {
        let vhost = &self.name;
        let parameter = |component: &str, name: Value, value: Value| -> Value {
            json!({"vhost": vhost, "component": component, "name": name, "value": value})
        };
        let policies = self.operator_policies.iter().map(|policy| {
            let value =
                ["pattern", "definition", "priority", "apply-to"].map(|key| (key, policy.get(key).cloned()));
            let mut entry = parameter(OPERATOR_POLICY, policy["name"].clone(), present(value).into());
            for mark in Policy::MARKS.into_iter().filter(|mark| policy[mark] == true) {
                entry[mark] = true.into();
            }
            entry
        });
        let limits =
            (!self.limits.is_empty()).then(|| parameter(VHOST_LIMITS, json!("limits"), json!(self.limits)));
        policies.chain(limits).collect()
    }
}

/// Reads all vhosts of a shard.
#[derive(Clone, Serialize, Deserialize)]
struct ListPolicies {}

pub(crate) const LIST_POLICIES: ShardService = ShardService::of::<ListPolicies>();

impl ShardCall for ListPolicies {
    const NAME: &'static str = "amqp.policies";
    type Output = Vec<VhostPolicies>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let vhosts =
            shard.broker().admin().vhosts().iter().map(|vhost| VhostPolicies::read(&shard, vhost)).collect();
        shard.broker().admin().wait_until_durable().await?;
        vhosts
    }
}

fn row(vhost: &str, policy: &Policy) -> Value {
    let mut row = policy.to_json();
    row["vhost"] = vhost.into();
    for mark in policy.marks() {
        row[mark] = true.into();
    }
    row
}

pub(super) async fn list(call: Call) -> ApiResult {
    call.list(VhostPolicies::gather(&call).await?.into_iter().flat_map(|vhost| vhost.policies))
}

pub(super) async fn list_operator(call: Call) -> ApiResult {
    call.list(VhostPolicies::gather(&call).await?.into_iter().flat_map(|vhost| vhost.operator_policies))
}

pub(super) async fn parameters(call: Call) -> ApiResult {
    let is_selected = |row: &Value| call.parameter("component").is_none_or(|name| row["component"] == name);
    call.list(
        VhostPolicies::gather(&call).await?.iter().flat_map(VhostPolicies::parameters).filter(is_selected),
    )
}

/// Returns the kind and the name of the policy in the path.
fn target(call: &Call) -> ApiResult<(PolicyKind, &str)> {
    match call.parameter("operator_policy") {
        Some(name) => Ok((PolicyKind::Operator, name)),
        None => Ok((PolicyKind::Regular, call.required("policy")?)),
    }
}

pub(super) async fn get(call: Call) -> ApiResult {
    let vhost = call.vhost()?;
    let (kind, name) = target(&call)?;
    let policy = call.context.broker.admin().policies(&vhost).get(kind, name);
    call.context.broker.admin().wait_until_durable().await?;
    call.object(row(&vhost, &policy.ok_or_else(ApiError::not_found)?))
}

pub(super) async fn put(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let (kind, name) = target(&call)?;
    let policy = Policy::from_json(kind, name, &call.json()?).map_err(Error::from)?;
    changed(admin.put_policy(policy.strict()).await?)
}

pub(super) async fn delete(call: Call) -> ApiResult {
    let admin = call.admin()?;
    let (kind, name) = target(&call)?;
    admin.delete_policy(kind, name).await?;
    no_content()
}
