// The webhooks of all protocols, and the page of one webhook.
import type { JSX } from "preact";
import { path, request } from "../api/client";
import { POLL_MS, usePolling, useRow } from "../api/resource";
import { useIdentity, vhost } from "../api/session";
import type { Webhook, WebhookAttempt, WebhookDeadLetter, WebhookDeadLetters } from "../api/types";
import { type Action, Actions } from "../components/action";
import { deadLetterActions } from "../components/dead-letter-actions";
import { HelpLink } from "../components/help";
import { Card, DetailPage, Facts, Page, Stats, Status } from "../components/layout";
import { Link } from "../components/links";
import { Empty, Loaded } from "../components/states";
import { type Column, List, numeric, Table } from "../components/table";
import { count, duration, time } from "../lib/format";
import { href, navigate } from "../lib/router";

const status = ({ state, error }: Webhook): JSX.Element => (
  <Status state={state === "active" && error ? "failing" : state} />
);

const COLUMNS: Column<Webhook>[] = [
  {
    title: "URL",
    kind: "name",
    sort: "url",
    cell: ({ id, url }) => <Link to={["webhooks", id]} label={url} />,
  },
  { title: "Source", kind: "text", sort: "source", secondary: true, cell: ({ source }) => source },
  { title: "Protocol", sort: "protocol", secondary: true, cell: ({ protocol }) => protocol },
  { title: "State", sort: "state", cell: status },
  { title: "Next attempt", secondary: true, cell: (webhook) => time(webhook.next_attempt_ms) },
  numeric("Pending", "pending", { secondary: true }),
  numeric("Delivered", "delivered", { secondary: true }),
  numeric("Failed", "failed", { secondary: true }),
  numeric("Dead letters", "dead_letters", { secondary: true }),
];

export function WebhooksPage(): JSX.Element {
  return (
    <Page title="Webhooks">
      <List
        label="Webhooks"
        path="webhooks"
        defaultSort="url"
        columns={COLUMNS}
        rowKey={({ protocol, id }) => `${protocol} ${id}`}
        emptyHint="Clients register webhooks through their protocol, for example with POST /v1/subscriptions."
      />
    </Page>
  );
}

function actions(webhook: Webhook): Action[] {
  const { id, url, state } = webhook;
  const isActive = state === "active";
  const toggling: Action = {
    label: isActive ? "Pause" : "Resume",
    async run() {
      await request("POST", path`v1/subscriptions/${id}/${isActive ? "pause" : "enable"}`);
      return `${isActive ? "Paused" : "Resumed"} the webhook.`;
    },
  };
  const deleting: Action = {
    label: "Delete",
    tone: "danger",
    title: "Delete this webhook?",
    description: `${url} will receive no more events, not even the pending ones. Its dead letters are removed.`,
    async run() {
      await request("DELETE", path`v1/subscriptions/${id}`);
      navigate(href(["webhooks"]));
      return "Deleted the webhook.";
    },
  };
  const letters = deadLetterActions(request, path`v1/subscriptions/${id}/dead-letters`, url);
  return [toggling, ...(webhook.dead_letters ? letters : []), deleting];
}

const ATTEMPT_COLUMNS: Column<WebhookAttempt>[] = [
  { title: "Time", cell: (attempt) => time(attempt.time) },
  { title: "Outcome", cell: ({ outcome }) => <Status state={outcome} /> },
  { title: "Response", kind: "text", cell: ({ status, error }) => status ?? error },
  numeric("Attempt", "attempt", { secondary: true }),
  numeric("Events", "events", { secondary: true }),
  numeric("Duration", "durationMs", { format: duration, secondary: true }),
];

function Attempts({ id }: { id: string }): JSX.Element {
  const target = path`v1/subscriptions/${id}/deliveries`;
  const resource = usePolling<{ deliveries: WebhookAttempt[] }>(target, {}, POLL_MS, (signal) =>
    request("GET", target, { signal }),
  );
  return (
    <Card title="Recent attempts">
      <Loaded resource={resource}>
        {({ deliveries: rows }) =>
          rows.length === 0 ? (
            <Empty title="No attempts since the server started" />
          ) : (
            <Table
              label="Attempts"
              columns={ATTEMPT_COLUMNS}
              rows={rows}
              rowKey={(row) => `${row.id} ${row.time}`}
            />
          )
        }
      </Loaded>
    </Card>
  );
}

const DEAD_LETTER_COLUMNS: Column<WebhookDeadLetter>[] = [
  { title: "Time", cell: (letter) => time(letter.time) },
  { title: "Event", kind: "text", cell: ({ event }) => event?.id },
  { title: "Type", kind: "text", secondary: true, cell: ({ event }) => event?.type },
  { title: "Topic", kind: "text", secondary: true, cell: ({ event }) => event?.framegatetopic },
  { title: "Reason", cell: ({ reason }) => reason },
  numeric("Attempts", "attempts", { secondary: true }),
];

function DeadLetters({ id }: { id: string }): JSX.Element {
  const target = path`v1/subscriptions/${id}/dead-letters`;
  const params = { from: "latest", limit: 20 };
  const resource = usePolling<WebhookDeadLetters>(target, params, POLL_MS, (signal) =>
    request("GET", target, { params, signal }),
  );
  return (
    <Card title="Latest dead letters">
      <Loaded resource={resource}>
        {({ deadLetters }) => (
          <Table
            label="Dead letters"
            columns={DEAD_LETTER_COLUMNS}
            rows={[...deadLetters].reverse()}
            rowKey={({ offset }) => String(offset)}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function WebhookPage({ id }: { id: string }): JSX.Element {
  const resource = useRow<Webhook>("webhooks", "id", id);
  const identity = useIdentity();
  // Only CloudEvents manages its webhooks on this listener, and only in the listener's vhost.
  const isManaged =
    identity.may_administer &&
    vhost() === identity.default_vhost &&
    resource.data?.protocol === "cloudevents";
  return (
    <DetailPage
      title={resource.data?.url ?? "Webhook"}
      parents={[["Webhooks", href(["webhooks"])]]}
      resource={resource}
      badges={status}
      actions={(webhook) => isManaged && <Actions actions={actions(webhook)} />}
    >
      {(webhook) => (
        <>
          {webhook.error && (
            <p class="notice bad" role="alert">
              <span>The latest request failed: {webhook.error}</span>
              <HelpLink />
            </p>
          )}
          {webhook.next_attempt_ms !== null && (
            <p class="notice warn" role="status">
              <span>
                Sending is paused because the receiver is unavailable. The next attempt is at{" "}
                {time(webhook.next_attempt_ms)}.
              </span>
            </p>
          )}
          <Stats
            items={[
              ["Pending", count(webhook.pending)],
              ["Delivered", count(webhook.delivered)],
              ["Failed", count(webhook.failed)],
              ["Dead letters", count(webhook.dead_letters)],
              ["Evicted dead letters", count(webhook.dead_letters_evicted)],
            ]}
          />
          <Card title="Settings">
            <Facts
              items={[
                ["Id", <code>{webhook.id}</code>],
                ["Protocol", webhook.protocol],
                ["Source", webhook.source],
                ["Owner", webhook.owner],
              ]}
            />
          </Card>
          {isManaged && Boolean(webhook.dead_letters) && <DeadLetters id={id} />}
          {isManaged && <Attempts id={id} />}
        </>
      )}
    </DetailPage>
  );
}
