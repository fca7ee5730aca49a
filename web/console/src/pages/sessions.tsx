// The list of stored sessions.
import type { JSX } from "preact";
import { useResource } from "../api/resource";
import type { Session, SessionTotals } from "../api/types";
import { actionColumn } from "../components/action";
import { deletion } from "../components/common-actions";
import { Badge, Page, Stats } from "../components/layout";
import { Link } from "../components/links";
import { type Column, List, numeric } from "../components/table";
import { count, duration, elapsed, NONE, truncate } from "../lib/format";

const SUBSCRIPTIONS_SHOWN = 3;

function State({ session: { connection, offline_ms } }: { session: Session }): JSX.Element {
  if (connection !== null) return <Link to={["connections", connection]} label="connected" />;
  return <Badge>offline {elapsed(offline_ms)}</Badge>;
}

function Subscriptions({ session }: { session: Session }): JSX.Element {
  const shown = session.subscriptions.slice(0, SUBSCRIPTIONS_SHOWN);
  const hidden = session.subscription_count - shown.length;
  if (shown.length === 0) return <span class="muted">{NONE}</span>;
  return (
    <>
      {shown.map(({ pattern, filter, group, group_ready }) => (
        <div key={JSON.stringify([pattern, group])}>
          {filter || pattern}
          {group !== null && <span class="muted"> (group {group})</span>}
          {group_ready ? ` ${count(group_ready)} ready` : null}
        </div>
      ))}
      {hidden > 0 && <div class="muted">and {count(hidden)} more</div>}
    </>
  );
}

/** The server lists sessions in only one order. */
const amount = (title: string, field: keyof Session): Column<Session> => ({
  ...numeric(title, field, { secondary: true }),
  sort: undefined,
});

const COLUMNS: Column<Session>[] = [
  { title: "Id", kind: "name", cell: ({ id }) => id },
  { title: "Protocol", secondary: true, cell: ({ protocol }) => <Badge tone="info">{protocol}</Badge> },
  { title: "User", kind: "text", secondary: true, cell: ({ user }) => user },
  { title: "State", cell: (session) => <State session={session} /> },
  {
    title: "Expiry",
    secondary: true,
    cell: ({ expiry_ms }) => (expiry_ms === null ? "never" : expiry_ms ? duration(expiry_ms) : "on close"),
  },
  {
    title: "Subscriptions",
    kind: "text",
    secondary: true,
    cell: (session) => <Subscriptions session={session} />,
  },
  amount("Ready", "ready"),
  amount("Unacked", "unacked"),
  amount("Dropped", "dropped"),
  actionColumn(({ protocol, id }) => [
    deletion({
      noun: "session",
      name: truncate(id, 100),
      path: () => "sessions",
      params: { protocol, id },
      consequence:
        "Its subscriptions and messages are discarded, its connection is closed, and its will is published.",
    }),
  ]),
];

export function SessionsPage(): JSX.Element {
  const totals = useResource<SessionTotals>("sessions/totals").data;
  return (
    <Page
      title="Sessions"
      description="Subscriptions and messages that are kept for a client while it is away."
    >
      <Stats
        items={[
          ["Sessions", count(totals?.sessions)],
          ["Connected", count(totals?.connected)],
          ["Queued", count(totals?.messages)],
          ["Dropped", count(totals?.dropped)],
          ["Retained", count(totals?.retained)],
        ]}
      />
      <List
        label="Sessions"
        path="sessions"
        etags
        columns={COLUMNS}
        rowKey={({ protocol, id }) => JSON.stringify([protocol, id])}
        emptyHint="A client appears here if its protocol stores sessions."
      />
    </Page>
  );
}
