// The members of the admin API's responses that the console uses. /admin/v1/openapi.json lists them all.

type JsonObject = Record<string, unknown>;

export interface Identity {
  name: string;
  may_monitor: boolean;
  may_administer: boolean;
  default_vhost: string;
  vhosts: string[];
}

export type Rates = Record<"published" | "delivered" | "fetched" | "acked" | "redelivered", number>;

export interface Listener {
  name: string;
  addr: string;
}

export interface Alarm {
  node: string;
  kind: string;
  description: string;
  shard: number;
}

export interface Node {
  name: string;
  version: string;
  uptime_ms: number;
  shards: number[];
  alarms: Alarm[];
}

export interface Engine {
  name: string;
  kind: string;
  available: boolean;
  error: string | null;
  outbound_messages: number;
  partitions: {
    lag: number | null;
    paused: string | null;
    read_per_second: number;
    sent_per_second: number;
  }[];
}

export interface History {
  time_ms: number[];
  ready: number[];
  unacked: number[];
  published: number[];
  delivered: number[];
  acked: number[];
  redelivered: number[];
  protocols?: { name: string; published: number[]; delivered: number[] }[];
}

export interface WithPolicy {
  policy: string | null;
  operator_policy: string | null;
  effective_policy: JsonObject;
}

export interface Queue extends WithPolicy {
  name: string;
  node: string;
  durable: boolean;
  exclusive: boolean;
  auto_delete: boolean;
  job_queue: boolean;
  single_active: boolean;
  overflow: string;
  dead_letter_exchange: string | null;
  dead_letter_key: string | null;
  max_priority: number | null;
  message_ttl_ms: number | null;
  expires_ms: number | null;
  length_max: number | null;
  bytes_max: number | null;
  delivery_limit: number | null;
  arguments: JsonObject;
  declared_arguments: JsonObject;
  messages: number;
  ready: number;
  unacked: number;
  delayed: number;
  bytes: number;
  consumers: number;
  oldest_age_ms: number | null;
  rates: Rates;
}

export interface Topic extends WithPolicy {
  name: string;
  node: string;
  first_offset: number;
  next_offset: number;
  events: number;
  bytes: number;
  subscribers: number;
  age_ms_max: number;
  bytes_max: number;
  oldest_age_ms: number | null;
  rates: Rates;
}

export interface Group {
  topic: string;
  name: string;
  offset: number;
  lag: number;
  unacked: number;
  waiting: number;
  members: number;
  paused: boolean;
  dead_letter_topic: string | null;
  oldest_age_ms: number | null;
}

export interface Exchange extends WithPolicy {
  name: string;
  kind: string;
  durable: boolean;
  auto_delete: boolean;
  internal: boolean;
  alternate: string | null;
  arguments: JsonObject;
}

export interface Binding {
  exchange: string;
  key: string;
  queue: string | null;
  to_exchange: string | null;
  arguments: JsonObject;
}

export interface Route {
  name: string;
  from: string;
  to: string;
  origin: string;
  state: string;
  filter: string | null;
  error: string | null;
  forwarded: number;
  skipped: number;
  pending: number;
}

export interface Message {
  seq: number;
  attempts: number;
  time_ms: number;
  bytes: number;
  held: boolean;
  redelivered: boolean;
  persistent: boolean;
  exchange: string;
  keys: string[];
  priority: number | null;
  expires_at_ms: number | null;
  deliver_at_ms: number | null;
  deaths: { queue: string; reason: string; count: number; time_ms: number }[];
  attributes: JsonObject;
  headers: JsonObject;
  data: string | null;
}

export interface Payload {
  bytes: number;
  truncated: boolean;
  text: string | null;
  base64: string | null;
}

export interface Delivery {
  adaptor: string;
  error: string | null;
  fields: { name: string; value: string }[];
  head: Payload | null;
  body: Payload | null;
}

export interface Inspection {
  message: Message;
  frame: {
    kind: string;
    bytes: number;
    attributes: { name: string; value: string; private: boolean }[];
    data: Payload;
    hex: string;
  };
  deliveries: Delivery[];
}

export interface FlowNode {
  id: string;
  kind: "publisher" | "exchange" | "topic" | "queue" | "group" | "route" | "subscription" | "consumer";
  name: string;
  topic: string | null;
  rate_in: number;
  rate_out: number;
  messages: number | null;
}

export interface FlowEdge {
  from: string;
  to: string;
  rate: number | null;
}

export interface Flow {
  nodes: FlowNode[];
  edges: FlowEdge[];
  omitted: { nodes: number };
}

export const JOB_STATES = [
  "waiting",
  "prioritized",
  "delayed",
  "dependent",
  "active",
  "completed",
  "failed",
] as const;

export type JobState = (typeof JOB_STATES)[number];

export type JobQueue = { name: string; paused: boolean } & Record<JobState, number>;

export interface JobSummary {
  id: string;
  queue: string;
  state: JobState;
  type: string | null;
  error: string | null;
  priority: number;
  attempts: number;
  attempts_max: number;
  created_ms: number;
  run_ms: number | null;
  started_ms: number | null;
  finished_ms: number | null;
}

export interface JobData {
  bytes: number;
  json?: unknown;
  text?: string;
  base64?: string;
}

export interface Job extends JobSummary {
  data: JobData;
  result: JobData | null;
  progress: number;
  progress_text: string | null;
  stack: string[] | null;
  steps: { state: string; time_ms: number }[];
  failures: {
    attempt: number;
    started_ms: number;
    failed_ms: number;
    reason: string;
    error: string | null;
  }[];
  log: { time_ms: number; level: string; text: string }[];
  parent: string | null;
  children: string[];
  needs: string[];
}

export interface Schedule {
  name: string;
  queue: string;
  pattern: string | null;
  every_ms: number | null;
  timezone: string | null;
  next_ms: number | null;
  runs: number;
  runs_max: number | null;
}

export interface Connection {
  id: number;
  label: string;
  name: string | null;
  user: string;
  node: string;
  protocol: string | null;
  listener: string | null;
  transport: string | null;
  peer: string | null;
  tls: boolean;
  log_id: number | null;
  connected_ms: number | null;
  consumers: number;
  unacked: number;
  bytes_in: number;
  bytes_out: number;
  subscriptions: string[];
  properties: JsonObject;
  details: JsonObject;
}

export interface Consumer {
  id: number;
  connection: number;
  connection_name: string | null;
  label: string;
  protocol: string | null;
  peer: string | null;
  queue: string | null;
  topic: string | null;
  group: string | null;
  tag: string | null;
  unacked: number;
  active: boolean;
}

export interface Webhook {
  protocol: string;
  id: string;
  owner: string | null;
  url: string;
  source: string | null;
  state: string;
  pending: number | null;
  delivered: number | null;
  failed: number | null;
  error: string | null;
}

export interface WebhookAttempt {
  id: string;
  time: string;
  outcome: string;
  status?: number;
  error?: string;
}

export interface Agent {
  name: string;
  way: string;
  live: boolean;
  open: number;
  owner: string;
  changed: string;
}

export interface AgentTask {
  id: string;
  agent: string;
  user: string;
  state: string;
  changed: string;
}

export interface Policy {
  name: string;
  pattern: string;
  apply_to: string;
  priority: number;
  definition: JsonObject;
  ignored_keys: string[];
}

/** What users, tokens and vhosts have in common. */
export interface Entry {
  name: string;
  tags: string[];
  source: "config" | "stored";
}

export interface User extends Entry {
  has_password: boolean;
  connections_max: number | null;
  channels_max: number | null;
}

export interface Permission {
  vhost: string;
  configure: string;
  write: string;
  read: string;
}

export interface TopicPermission {
  vhost: string;
  exchange: string;
  write: string;
  read: string;
}

export interface Token extends Entry {
  permissions: Permission[];
  expires_at_ms: number | null;
}

export interface Vhost extends Entry {
  description: string;
}
