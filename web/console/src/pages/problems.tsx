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
/** The overview adds up the further destinations of a reason in one row. */
const OVERVIEW_ROWS_PER_REASON = 4;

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
  { title: "Details", kind: "name", below: true, cell: (problem) => <Details problem={problem} /> },
];

const keyOf = ({ reason, kind, destination, key, user, client, first_ms }: RecentProblem): string =>
  JSON.stringify([reason, kind, destination, key, user, client, first_ms]);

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

function groups(problems: RecentProblem[], keyOf: (problem: RecentProblem) => string): RecentProblem[][] {
  const byKey = new Map<string, RecentProblem[]>();
  for (const problem of problems) byKey.set(keyOf(problem), [...(byKey.get(keyOf(problem)) ?? []), problem]);
  return [...byKey.values()];
}

/** Returns the first problem, with the count of all. */
const sum = (problems: RecentProblem[]): RecentProblem =>
  problems.reduce((total, problem) => ({ ...total, count: total.count + problem.count }));

/** Returns the totals of each reason by destination, newest first. */
function totals(problems: RecentProblem[]): RecentProblem[] {
  return groups(problems, ({ reason }) => reason).flatMap((ofReason) => {
    const rows = groups(ofReason, ({ kind, destination }) => `${kind} ${destination}`).map(sum);
    if (rows.length <= OVERVIEW_ROWS_PER_REASON) return rows;
    const others = sum(rows.splice(OVERVIEW_ROWS_PER_REASON - 1));
    return [...rows, { ...others, kind: "", destination: "Other destinations" }];
  });
}

/** Adds up the problems of the last hour. It is hidden while there is none. */
export function RecentProblems(): JSX.Element | null {
  const { data } = usePolling("problems", {}, POLL_MS, (signal) => {
    const params = { since_ms: Date.now() - OVERVIEW_MS };
    return admin<{ problems: RecentProblem[] }>("GET", "problems", { params, signal });
  });
  if (!data?.problems.length) return null;
  const { problems } = data;
  const link = <a href={href(["problems"])}>All problems</a>;
  return (
    <Card title="Problems in the last hour" actions={link}>
      <Table label="Problems" columns={SUMMARY} rows={totals(problems)} rowKey={keyOf} />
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
