// Why messages were refused or discarded: the list of recent problems, and the counters of one object.
import type { JSX } from "preact";
import { admin } from "../api/client";
import { POLL_MS, usePolling } from "../api/resource";
import type { Queue, RecentProblem } from "../api/types";
import { Badge, Card, type Fact, Facts, Page } from "../components/layout";
import { ExchangeLink, Link } from "../components/links";
import { type Column, List, numeric, Table } from "../components/table";
import { count, time } from "../lib/format";
import { href } from "../lib/router";

/** The overview shows as much time as its charts. */
const OVERVIEW_MS = 60 * 60 * 1000;
const OVERVIEW_ROWS = 10;

function Destination({ problem: { kind, destination } }: { problem: RecentProblem }): JSX.Element {
  const hasPage = ["queue", "topic", "route", "webhook"].includes(kind) && !/^$|[*#]/.test(destination);
  return (
    <span class="destination">
      <span class="muted">{kind}</span>{" "}
      {kind === "exchange" ? (
        <ExchangeLink name={destination} />
      ) : hasPage ? (
        <Link to={[`${kind}s`, destination]} />
      ) : (
        destination
      )}
    </span>
  );
}

function Details({ problem }: { problem: RecentProblem }): JSX.Element {
  const labelled = [
    ["Key", problem.key],
    ["Message id", problem.message_id],
    ["User", problem.user],
    ["Client", problem.client],
    ["Client id", problem.client_id],
  ].filter(([, value]) => value !== null);
  return (
    <div class="problem">
      {labelled.map(([label, value]) => (
        <span key={label}>
          <span class="muted">{label}</span> <code>{value}</code>
        </span>
      ))}
      {problem.detail && <p>{problem.detail}</p>}
      <p class="muted">{problem.remedy}</p>
    </div>
  );
}

const SUMMARY: Column<RecentProblem>[] = [
  { title: "Last seen", sort: "last_ms", secondary: true, cell: (problem) => time(problem.last_ms) },
  { title: "Reason", sort: "reason", cell: ({ reason }) => <Badge tone="warn">{reason}</Badge> },
  {
    title: "Destination",
    kind: "text",
    sort: "destination",
    cell: (problem) => <Destination problem={problem} />,
  },
  numeric("Count", "count"),
];

const COLUMNS: Column<RecentProblem>[] = [
  ...SUMMARY,
  { title: "Details", kind: "name", secondary: true, cell: (problem) => <Details problem={problem} /> },
];

const keyOf = ({ reason, kind, destination, key, user, client }: RecentProblem): string =>
  JSON.stringify([reason, kind, destination, key, user, client]);

export function ProblemsPage(): JSX.Element {
  return (
    <Page title="Problems" description="Why messages were refused or discarded, and what is stuck.">
      <List
        label="Problems"
        path="problems"
        defaultSort="-last_ms"
        columns={COLUMNS}
        rowKey={keyOf}
        emptyHint="No message has been refused or discarded since the server started."
      />
    </Page>
  );
}

/** Lists the latest problem of each reason. It is hidden while there is none. */
export function RecentProblems(): JSX.Element | null {
  const { data } = usePolling("problems", {}, POLL_MS, (signal) => {
    const params = { since_ms: Date.now() - OVERVIEW_MS };
    return admin<{ problems: RecentProblem[] }>("GET", "problems", { params, signal });
  });
  if (!data?.problems.length) return null;
  const { problems } = data;
  const latest = problems.filter((problem) => problem === problems.find((p) => p.reason === problem.reason));
  const link = <a href={href(["problems"])}>All problems ({count(problems.length)})</a>;
  return (
    <Card title="Problems in the last hour" actions={link}>
      <Table label="Problems" columns={SUMMARY} rows={latest.slice(0, OVERVIEW_ROWS)} rowKey={keyOf} />
    </Card>
  );
}

/** Shows what a queue, topic or exchange has discarded and refused. It is hidden while that is nothing. */
export function Losses({ of }: { of: Pick<Queue, "name" | "discarded" | "refused"> }): JSX.Element | null {
  const facts = (verb: string, counts: Queue["discarded"]): Fact[] =>
    Object.entries(counts).map(([reason, total]) => [`${verb}: ${reason}`, count(total)]);
  const items = [...facts("Discarded", of.discarded), ...facts("Refused", of.refused)];
  if (items.length === 0) return null;
  const link = <a href={href(["problems"], { search: of.name })}>Show the problems</a>;
  return (
    <Card title="Discarded and refused" actions={link}>
      <Facts items={items} />
    </Card>
  );
}
