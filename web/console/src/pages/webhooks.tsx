// The webhooks of all protocols, and the page of one webhook.
import type { JSX } from "preact";
import { path, request, send } from "../api/client";
import { POLL_MS, usePolling, useRow } from "../api/resource";
import { useIdentity } from "../api/session";
import type {
  Webhook,
  WebhookAttempt,
  WebhookDeadLetter,
  WebhookDeadLetters,
  WebhookDefinition,
} from "../api/types";
import { type Action, actionColumn, Actions } from "../components/action";
import { deadLetterActions } from "../components/dead-letter-actions";
import type { Field, Values } from "../components/form";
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

const nextAttempt = (webhook: Webhook): number | null => webhook.next_attempt_ms ?? webhook.next_retry_ms;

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
  { title: "Next attempt", secondary: true, cell: (webhook) => time(nextAttempt(webhook)) },
  numeric("Pending", "pending", { secondary: true }),
  numeric("Delivered since start", "delivered", { secondary: true }),
  numeric("Failed", "failed", { secondary: true }),
  numeric("Dead letters", "dead_letters", { secondary: true }),
];

const changeableFields = (current?: WebhookDefinition): Field[] => [
  { name: "sink", label: "URL", required: true, initial: current?.sink, placeholder: "https://" },
  {
    name: "types",
    label: "Event types",
    type: "textarea",
    initial: current?.types?.join("\n"),
    hint: "One on each line. Leave it empty for all types.",
  },
  {
    name: "attemptTopic",
    label: "Topic for attempts",
    initial: current?.attemptTopic,
    hint: "Receives an event for each attempt.",
  },
  {
    name: "maxInflight",
    label: "Most concurrent requests",
    type: "number",
    min: 1,
    max: 256,
    initial: current?.maxInflight,
    hint: "Leave it empty to adapt to the receiver. An ordered webhook then sends 4.",
  },
];

const readChangeable = (values: Values) => ({
  sink: values.text("sink"),
  types: values.text("types").split(/\r?\n/).filter(Boolean),
  attemptTopic: values.optional("attemptTopic") ?? null,
  maxInflight: values.number("maxInflight") ?? null,
});

const creating: Action = {
  label: "New webhook",
  title: "New webhook",
  submit: "Create",
  tone: "primary",
  fields: [
    { name: "topic", label: "Topic or pattern", required: true },
    ...changeableFields(),
    { name: "id", label: "Id", hint: "Leave it empty for a generated one." },
    { name: "ordered", label: "Keep the order of each partition key", type: "checkbox" },
    { name: "handshake", label: "Ask the receiver for its consent", type: "checkbox", initial: true },
  ],
  async run(values) {
    const body = {
      ...readChangeable(values),
      id: values.optional("id"),
      config: { topic: values.text("topic") },
      ordered: values.flag("ordered"),
      handshake: values.flag("handshake"),
    };
    const { secret } = await request<{ secret?: string }>("POST", "v1/subscriptions", { body });
    if (!secret) return "This webhook exists already.";
    return { message: "The receiver checks signatures with this secret. Copy it now.", secret };
  },
};

/** The header that makes a change fail unless the webhook is still as the page has read it. */
type Condition = { "if-match": string };

const editing = (id: string, current: WebhookDefinition, headers: Condition): Action => ({
  label: "Edit",
  title: "Edit the webhook",
  submit: "Save",
  fields: changeableFields(current),
  async run(values) {
    await request("PATCH", path`v1/subscriptions/${id}`, { body: readChangeable(values), headers });
    return "Saved the webhook.";
  },
});

const resendColumn = <T extends { ref: string }>(id: string): Column<T> =>
  actionColumn(({ ref }) => [
    {
      label: "Send again",
      async run() {
        await request("POST", path`v1/subscriptions/${id}/resend`, { params: { ref } });
        return "The event is pending again.";
      },
    },
  ]);

export function WebhooksPage(): JSX.Element {
  return (
    <Page title="Webhooks" actions={<Actions actions={[creating]} />}>
      <List
        label="Webhooks"
        path="webhooks"
        defaultSort="url"
        columns={COLUMNS}
        rowKey={({ protocol, id }) => `${protocol} ${id}`}
        emptyHint="A webhook posts each event of a topic to a URL."
      />
    </Page>
  );
}

function WebhookActions({ webhook }: { webhook: Webhook }): JSX.Element | null {
  const target = path`v1/subscriptions/${webhook.id}`;
  const { data } = usePolling<[WebhookDefinition, Condition]>(target, {}, POLL_MS, async (signal) => {
    const response = await send("GET", target, { signal });
    return [await response.json(), { "if-match": response.headers.get("etag") ?? "*" }];
  });
  if (!data) return null;
  const [definition, headers] = data;
  return <Actions actions={[editing(webhook.id, definition, headers), ...actions(webhook, headers)]} />;
}

function actions(webhook: Webhook, headers: Condition): (Action | false)[] {
  const { id, url, state } = webhook;
  const isActive = state === "active";
  const toggling: Action = {
    label: isActive ? "Pause" : "Resume",
    async run() {
      await request("POST", path`v1/subscriptions/${id}/${isActive ? "pause" : "enable"}`);
      return `${isActive ? "Paused" : "Resumed"} the webhook.`;
    },
  };
  const retrying: Action = {
    label: "Retry now",
    async run() {
      const { retried } = await request<{ retried: number }>("POST", path`v1/subscriptions/${id}/retry`);
      return `Events that are retried now: ${count(retried)}.`;
    },
  };
  const deleting: Action = {
    label: "Delete",
    tone: "danger",
    title: "Delete this webhook?",
    description: `${url} will receive no more events, not even the pending ones. Its dead letters are removed.`,
    async run() {
      await request("DELETE", path`v1/subscriptions/${id}`, { headers });
      navigate(href(["webhooks"]));
      return "Deleted the webhook.";
    },
  };
  const ifUnchanged: typeof request = (method, target) => request(method, target, { headers });
  const letters = deadLetterActions(ifUnchanged, path`v1/subscriptions/${id}/dead-letters`, url);
  const canRetry = nextAttempt(webhook) !== null;
  return [canRetry && retrying, toggling, ...(webhook.dead_letters ? letters : []), deleting];
}

const ATTEMPT_COLUMNS: Column<WebhookAttempt>[] = [
  { title: "Time", secondary: true, cell: (attempt) => time(attempt.time) },
  { title: "Event", kind: "text", secondary: true, cell: ({ eventId }) => eventId },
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
              columns={[...ATTEMPT_COLUMNS, resendColumn<WebhookAttempt>(id)]}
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
  { title: "Time", secondary: true, cell: (letter) => time(letter.time) },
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
            columns={[...DEAD_LETTER_COLUMNS, resendColumn<WebhookDeadLetter>(id)]}
            rows={[...deadLetters].reverse()}
            rowKey={(letter) => `${letter.ref} ${letter.time}`}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function WebhookPage({ id }: { id: string }): JSX.Element {
  const resource = useRow<Webhook>("webhooks", "id", id);
  const identity = useIdentity();
  // The other protocols manage their webhooks on their own listeners.
  const isManaged = identity.may_administer && resource.data?.protocol === "cloudevents";
  return (
    <DetailPage
      title={resource.data?.url ?? "Webhook"}
      parents={[["Webhooks", href(["webhooks"])]]}
      resource={resource}
      badges={status}
      actions={(webhook) => isManaged && <WebhookActions webhook={webhook} />}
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
              ["Delivered since start", count(webhook.delivered)],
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
                ["Next attempt", time(nextAttempt(webhook))],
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
