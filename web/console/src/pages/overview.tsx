// The start page: alarms, totals, problems, charts, the leading topics and queues, nodes and engines.
// Empty panels are hidden.
import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import { useHistory } from "../api/history";
import { useResource } from "../api/resource";
import type { History, Queue, Topic } from "../api/types";
import { HistoryCharts } from "../components/history";
import { Card, Page, Stats } from "../components/layout";
import { Link } from "../components/links";
import { Empty } from "../components/states";
import { type Column, numeric, Table } from "../components/table";
import { count, rate } from "../lib/format";
import { href } from "../lib/router";
import { Alarms, Engines, Nodes } from "./cluster";
import { RecentProblems } from "./problems";

const LISTED_ROWS = 6;

function Bar({ value, max, series, text }: { value: number; max: number; series: number; text: string }) {
  return (
    <span class="bar">
      <span>
        <i class={`series-${series}`} style={{ width: `${(100 * value) / (max || 1)}%` }} />
      </span>
      <span class={value ? undefined : "muted"}>{text}</span>
    </span>
  );
}

function Protocols({ history }: { history: History }): JSX.Element {
  const rows = (history.protocols ?? [])
    .map(({ name, published, delivered }) => ({
      name,
      in: published.at(-1) ?? 0,
      out: delivered.at(-1) ?? 0,
    }))
    .sort((a, b) => a.name.localeCompare(b.name));
  const max = Math.max(...rows.flatMap((row) => [row.in, row.out]));
  const bar = (value: number, series: number) => <Bar {...{ value, max, series }} text={rate(value)} />;
  const columns: Column<(typeof rows)[number]>[] = [
    { title: "Protocol", cell: (row) => row.name },
    { title: "Published", kind: "number", cell: (row) => bar(row.in, 0) },
    { title: "Delivered", kind: "number", cell: (row) => bar(row.out, 1) },
  ];
  return <Table label="Traffic by protocol" columns={columns} rows={rows} rowKey={(row) => row.name} />;
}

const TOPIC_COLUMNS: Column<Topic>[] = [
  { title: "Topic", kind: "name", cell: (topic) => <Link to={["topics", topic.name]} /> },
  { title: "Published", kind: "number", cell: (topic) => rate(topic.rates.published) },
  numeric("Subscribers", "subscribers"),
  numeric("Events", "events", { secondary: true }),
];

function DeepestQueues({ rows }: { rows: Queue[] }): JSX.Element {
  const max = rows[0]?.messages ?? 0;
  const columns: Column<Queue>[] = [
    { title: "Queue", kind: "name", cell: (queue) => <Link to={["queues", queue.name]} /> },
    {
      title: "Messages",
      kind: "number",
      cell: ({ messages }) => <Bar value={messages} max={max} series={0} text={count(messages)} />,
    },
    numeric("Consumers", "consumers", { secondary: true }),
  ];
  return <Table label="Deepest queues" columns={columns} rows={rows} rowKey={(queue) => queue.name} />;
}

/** The vhost's own rates count a message for every object that stores it, so they exceed those of its clients. */
function withClientRates(history: History): History {
  const total = (direction: "published" | "delivered") =>
    history.time_ms.map((_, index) =>
      (history.protocols ?? []).reduce((sum, protocol) => sum + (protocol[direction][index] ?? 0), 0),
    );
  return { ...history, published: total("published"), delivered: total("delivered") };
}

export function OverviewPage(): JSX.Element {
  const stored = useHistory("history");
  const data = useMemo(() => stored.data && withClientRates(stored.data), [stored.data]);
  const history = { ...stored, data };
  const queues = useResource<{ queues: Queue[]; total: number }>("queues", {
    sort: "-messages",
    max: LISTED_ROWS,
  });
  // The totals of `/overview` cover the whole shard, so the vhost's come from the lists.
  const connections = useResource<{ total: number }>("connections", { max: 0, clients_only: true });
  const subscribers = useResource<{ total: number }>("connections", { max: 0, topic: "#" });
  // A sorted list omits topics in a large vhost, so it cannot give the total.
  const topics = useResource<{ total: number }>("topics", { max: 0 });
  const busiest = useResource<{ topics: Topic[] }>("topics", { sort: "-rates.published", max: LISTED_ROWS });

  const deepest = queues.data?.queues.filter((queue) => queue.messages > 0) ?? [];
  // Consumer groups and sessions have a backlog too.
  const hasBacklog = Boolean(queues.data?.total || data?.ready.some(Boolean) || data?.unacked.some(Boolean));
  const backlog: [string, string][] = [
    ["Queues", count(queues.data?.total)],
    ["Ready", count(data?.ready.at(-1))],
    ["Unacked", count(data?.unacked.at(-1))],
  ];
  const panels = [
    data?.protocols?.length ? (
      <Card key="traffic" title="Traffic by protocol" actions={<a href={href(["flow"])}>Show the flow</a>}>
        <Protocols history={data} />
      </Card>
    ) : null,
    busiest.data?.topics.length ? (
      <Card key="topics" title="Busiest topics" actions={<a href={href(["topics"])}>All topics</a>}>
        <Table
          label="Busiest topics"
          columns={TOPIC_COLUMNS}
          rows={busiest.data.topics}
          rowKey={(topic) => topic.name}
        />
      </Card>
    ) : null,
    deepest.length ? (
      <Card key="queues" title="Deepest queues" actions={<a href={href(["queues"])}>All queues</a>}>
        <DeepestQueues rows={deepest} />
      </Card>
    ) : null,
  ].filter(Boolean);
  const isUnused = topics.data?.total === 0 && queues.data?.total === 0 && data && panels.length === 0;
  return (
    <Page title="Overview">
      <Alarms />
      <Stats
        items={[
          ["Published", rate(history.data?.published.at(-1))],
          ["Delivered", rate(history.data?.delivered.at(-1))],
          ["Connections", count(connections.data?.total)],
          ["Topics", count(topics.data?.total)],
          ["Subscribers", count(subscribers.data?.total)],
          ...(hasBacklog ? backlog : []),
        ]}
      />
      <RecentProblems />
      {isUnused ? (
        <div class="card">
          <Empty title="No topics or queues yet">Publish a message, for example from the playground.</Empty>
        </div>
      ) : (
        <HistoryCharts history={history} hidesBacklog={!hasBacklog} />
      )}
      {panels.length > 0 && <div class="columns">{panels}</div>}
      <Nodes />
      <Engines hideIfEmpty />
    </Page>
  );
}
