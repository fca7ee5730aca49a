// The list of queues, and the page of one queue.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useHistory } from "../api/history";
import { useResource } from "../api/resource";
import type { Queue } from "../api/types";
import { type Action, ActionButton, Actions } from "../components/action";
import { deletion, publishing } from "../components/common-actions";
import { HistoryCharts } from "../components/history";
import { Badge, Card, DetailPage, Facts, members, Page, Stats, Tabs, useTab } from "../components/layout";
import { ExchangeLink, Link, policyFacts } from "../components/links";
import { type Column, Filter, List, numeric } from "../components/table";
import { bytes, count, duration, elapsed, plural, rate, yesNo } from "../lib/format";
import { href, navigate, useLocation } from "../lib/router";
import { Bindings } from "./bindings";
import { Consumers } from "./consumers";
import { Messages, moving } from "./messages";
import { Losses } from "./problems";

function Features({ queue }: { queue: Queue }): JSX.Element {
  return (
    <span class="badges">
      {queue.job_queue && <Badge tone="info">jobs</Badge>}
      {!queue.durable && <Badge>transient</Badge>}
      {queue.exclusive && <Badge>exclusive</Badge>}
      {queue.auto_delete && <Badge>auto-delete</Badge>}
      {queue.dead_letter_exchange !== null && <Badge>dead-letters</Badge>}
      {queue.policy && <Badge>policy</Badge>}
    </span>
  );
}

const COLUMNS: Column<Queue>[] = [
  { title: "Name", kind: "name", sort: "name", cell: (queue) => <Link to={["queues", queue.name]} /> },
  { title: "Features", secondary: true, cell: (queue) => <Features queue={queue} /> },
  numeric("Messages", "messages"),
  numeric("Unacked", "unacked", { secondary: true }),
  numeric("Consumers", "consumers"),
  numeric("Published", "rates.published", { format: rate, secondary: true }),
  numeric("Acked", "rates.acked", { format: rate, secondary: true }),
  numeric("Oldest", "oldest_age_ms", { format: elapsed, secondary: true }),
  numeric("Size", "bytes", { format: bytes, secondary: true }),
];

const declaring: Action = {
  label: "New queue",
  tone: "primary",
  title: "New queue",
  submit: "Create",
  fields: [
    { name: "name", label: "Name", required: true },
    { name: "length_max", label: "Maximum length", type: "number", min: 0, half: true },
    {
      name: "overflow",
      label: "When full",
      half: true,
      options: [["", "drop-head"], "reject-publish", "reject-publish-dlx"],
    },
    { name: "message_ttl_ms", label: "Message TTL (ms)", type: "number", min: 0, half: true },
    { name: "max_priority", label: "Maximum priority", type: "number", min: 1, max: 255, half: true },
    { name: "dead_letter_exchange", label: "Dead-letter exchange", half: true },
    { name: "dead_letter_key", label: "Dead-letter key", half: true, hint: "Alone, it names a queue." },
    { name: "durable", label: "Durable", type: "checkbox", initial: true, half: true },
    { name: "auto_delete", label: "Auto-delete", type: "checkbox", half: true },
  ],
  async run(values) {
    const name = values.text("name");
    const key = values.optional("dead_letter_key");
    const body = {
      name,
      length_max: values.number("length_max"),
      overflow: values.optional("overflow"),
      message_ttl_ms: values.number("message_ttl_ms"),
      max_priority: values.number("max_priority"),
      dead_letter_exchange: values.optional("dead_letter_exchange") ?? (key && ""),
      dead_letter_key: key,
      durable: values.flag("durable"),
      auto_delete: values.flag("auto_delete"),
    };
    await admin("POST", "queues", { body, creates: true });
    navigate(href(["queues", name]));
    return `Created queue “${name}”.`;
  },
};

export function QueuesPage(): JSX.Element {
  const { query } = useLocation();
  return (
    <Page title="Queues" actions={<ActionButton action={declaring} />}>
      <List
        label="Queues"
        path="queues"
        params={{ nonempty: query.has("nonempty") || null, unused: query.has("unused") || null }}
        defaultSort="-messages"
        columns={COLUMNS}
        rowKey={(queue) => queue.name}
        filters={
          <>
            <Filter name="nonempty" label="Not empty" />
            <Filter name="unused" label="No consumers" />
          </>
        }
        emptyHint="A queue appears when a client or an administrator declares it."
      />
    </Page>
  );
}

function actions({ name, ready, parked, messages }: Queue): Action[] {
  const purging: Action = {
    label: "Purge",
    tone: "danger",
    title: `Purge queue “${name}”?`,
    description: `This deletes its ready and parked messages, currently ${count(ready + parked)}. It cannot be undone.`,
    async run() {
      const removed = await admin<{ messages: number }>("POST", path`queues/${name}/purge`);
      return `Purged ${plural(removed.messages, "message")}.`;
    },
  };
  return [
    publishing(name, path`queues/${name}/publish`),
    moving(name),
    purging,
    deletion({
      noun: "queue",
      name,
      path: () => path`queues/${name}`,
      consequence: `This also deletes its messages, currently ${count(messages)}. It cannot be undone.`,
      then: href(["queues"]),
    }),
  ];
}

function Settings({ queue }: { queue: Queue }): JSX.Element {
  const limit = (value: number | null, format: (value: number) => string) => value !== null && format(value);
  const exchange = queue.dead_letter_exchange;
  return (
    <Card title="Settings">
      <Facts
        items={[
          ["Node", queue.node],
          ["Durable", yesNo(queue.durable)],
          ["Job queue", queue.job_queue && <Link to={["jobs", queue.name]} />],
          ["Single active consumer", queue.single_active && "Yes"],
          ["Maximum length", limit(queue.length_max, count)],
          ["Maximum size", limit(queue.bytes_max, bytes)],
          ["When full", queue.overflow],
          ["Message TTL", limit(queue.message_ttl_ms, duration)],
          ["Expires when unused for", limit(queue.expires_ms, duration)],
          ["Maximum priority", limit(queue.max_priority, count)],
          ["Delivery limit", limit(queue.delivery_limit, count)],
          ["Dead-letter exchange", exchange !== null && <ExchangeLink name={exchange} />],
          ["Dead-letter key", queue.dead_letter_key],
          ...members(queue.arguments),
          ...policyFacts(queue),
        ]}
      />
    </Card>
  );
}

function Activity({ queue }: { queue: Queue }): JSX.Element {
  return (
    <>
      <Losses of={queue} />
      <HistoryCharts history={useHistory(path`queues/${queue.name}/history`)} />
      <Consumers params={{ queue: queue.name }} />
      <div class="columns">
        <Bindings queue={queue.name} />
        <Settings queue={queue} />
      </div>
    </>
  );
}

const TABS = { activity: "Activity", messages: "Messages" };

export function QueuePage({ name }: { name: string }): JSX.Element {
  const tab = useTab(TABS);
  return (
    <DetailPage
      title={name}
      parents={[["Queues", href(["queues"])]]}
      resource={useResource<Queue>(path`queues/${name}`)}
      badges={(queue) => <Features queue={queue} />}
      actions={(queue) => <Actions actions={actions(queue)} />}
    >
      {(queue) => (
        <>
          <Stats
            items={[
              ["Ready", count(queue.ready)],
              ["Unacked", count(queue.unacked)],
              ["Delayed", count(queue.delayed - queue.parked)],
              ...(queue.parked > 0 ? [["Parked", count(queue.parked)] as [string, string]] : []),
              ["Consumers", count(queue.consumers)],
              ["Oldest", elapsed(queue.oldest_age_ms)],
              ["Size", bytes(queue.bytes)],
            ]}
          />
          <Tabs tabs={TABS} />
          {tab === "activity" ? <Activity queue={queue} /> : <Messages section="queues" name={name} />}
        </>
      )}
    </DetailPage>
  );
}
