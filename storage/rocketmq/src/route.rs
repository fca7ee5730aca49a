//! Parses the responses of name servers about topics and brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use framegate_engine::Partition;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::command::Malformed;

pub(crate) const PERMISSION_WRITE: u32 = 2;
pub(crate) const PERMISSION_READ: u32 = 4;
const QUEUES_PER_TOPIC_MAX: u64 = 65_536;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RouteData {
    broker_datas: Vec<BrokerData>,
    queue_datas: Vec<QueueData>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BrokerData {
    #[serde(default)]
    cluster: String,
    broker_name: String,
    /// Addresses by broker id. The master has id 0.
    broker_addrs: BTreeMap<i64, String>,
}

impl BrokerData {
    fn master(&self) -> Option<&String> {
        self.broker_addrs.get(&0)
    }

    /// Returns whether `topic` is one of the system topics named after this broker or its cluster.
    fn has_system_topic(&self, topic: &str) -> bool {
        topic == self.broker_name || matches!(topic.strip_prefix(&self.cluster), Some("" | "_REPLY_TOPIC"))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct QueueData {
    broker_name: String,
    perm: u32,
    read_queue_nums: u32,
    write_queue_nums: u32,
}

/// The queues of a topic, and the brokers that hold them.
#[derive(Debug)]
pub(crate) struct Route {
    /// The queues that allow reads, sorted.
    pub(crate) readable: Vec<Partition>,
    /// The queues that allow writes and whose broker has a master, sorted.
    pub(crate) writable: Vec<Partition>,
    pub(crate) is_system_topic: bool,
    masters: BTreeMap<String, String>,
}

impl Route {
    pub(crate) fn parse(topic: &str, json: &[u8]) -> Result<Self, Malformed> {
        let RouteData { broker_datas: brokers, queue_datas: queues } = parse_json(json)?;
        let count: u64 =
            queues.iter().map(|data| u64::from(data.read_queue_nums.max(data.write_queue_nums))).sum();
        if count > QUEUES_PER_TOPIC_MAX {
            return Err(Malformed(format!(
                "topic {topic:?} has {count} queues: expected at most {QUEUES_PER_TOPIC_MAX}"
            )));
        }
        let masters: BTreeMap<_, _> = brokers
            .iter()
            .filter_map(|broker| Some((broker.broker_name.clone(), broker.master()?.clone())))
            .collect();
        let name: Arc<str> = topic.into();
        let mut readable = Vec::new();
        let mut writable = Vec::new();
        for data in &queues {
            let broker: Arc<str> = data.broker_name.as_str().into();
            let partition = |index| Partition::on_broker(name.clone(), broker.clone(), index);
            if data.perm & PERMISSION_READ != 0 {
                readable.extend((0..data.read_queue_nums).map(partition));
            }
            if data.perm & PERMISSION_WRITE != 0 && masters.contains_key(&data.broker_name) {
                writable.extend((0..data.write_queue_nums).map(partition));
            }
        }
        readable.sort();
        writable.sort();
        let is_system_topic = brokers.iter().any(|broker| broker.has_system_topic(topic));
        Ok(Self { readable, writable, is_system_topic, masters })
    }

    /// Returns the address of a broker's master.
    pub(crate) fn master(&self, broker: &str) -> Option<&str> {
        self.masters.get(broker).map(String::as_str)
    }

    /// Selects the same queue as Java's `SelectMessageQueueByHash`.
    pub(crate) fn queue_for_hash(&self, hash: i32) -> Option<&Partition> {
        self.writable.get((hash.unsigned_abs() as usize).checked_rem(self.writable.len())?)
    }
}

/// Computes Java's `String.hashCode`.
pub(crate) fn hash_key(key: &[u8]) -> i32 {
    String::from_utf8_lossy(key)
        .encode_utf16()
        .fold(0, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
}

/// Returns the address of each master, by broker name.
pub(crate) fn parse_masters(json: &[u8]) -> Result<BTreeMap<String, String>, Malformed> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ClusterInfo {
        broker_addr_table: BTreeMap<String, BrokerData>,
    }
    let brokers = parse_json::<ClusterInfo>(json)?.broker_addr_table;
    Ok(brokers.into_iter().filter_map(|(name, broker)| Some((name, broker.master()?.clone()))).collect())
}

/// Returns the stored names of all topics.
pub(crate) fn parse_topics(json: &[u8]) -> Result<Vec<String>, Malformed> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct TopicList {
        topic_list: Vec<String>,
    }
    Ok(parse_json::<TopicList>(json)?.topic_list)
}

/// Parses the output of fastjson, which does not quote integer keys: `{0:"host:10911"}`.
fn parse_json<T: DeserializeOwned>(mut input: &[u8]) -> Result<T, Malformed> {
    let mut json = Vec::with_capacity(input.len());
    let mut is_in_string = false;
    while let Some(&first) = input.first() {
        let digits = input.iter().take_while(|byte| matches!(byte, b'-' | b'0'..=b'9')).count();
        let len = if is_in_string && first == b'\\' { input.len().min(2) } else { digits.max(1) };
        let (token, rest) = input.split_at(len);
        is_in_string ^= first == b'"';
        if !is_in_string && digits > 0 && rest.starts_with(b":") {
            json.extend([b"\"", token, b"\""].concat());
        } else {
            json.extend(token);
        }
        input = rest;
    }
    Ok(serde_json::from_slice(&json)?)
}
