// Publishes and explains events, and follows topics over Server-Sent Events and WebSocket side by side.
import type { JSX, TargetedEvent } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { useIdentity } from "../api/session";
import { type Field, Fields, Values } from "../components/form";
import { HELP, HelpLink } from "../components/help";
import { Card, Page, Status } from "../components/layout";
import { Empty } from "../components/states";
import { count, errorText, NONE, plural, time } from "../lib/format";
import { useStore } from "../lib/store";
import { ExplainCard } from "./explain";
import { Feed, type Subscription } from "./feed";
import { type Draft, Publisher } from "./publisher";
import { Snippets } from "./snippets";
import { sse, webSocket } from "./transports";

const DRAFT: Draft = { topic: "demo.hello", type: "framegate.console", data: '{"hello": "world"}' };

const PUBLISH_FIELDS: Field[] = [
  { name: "topic", label: "Topic", required: true, initial: DRAFT.topic },
  { name: "type", label: "Type", required: true, initial: DRAFT.type, half: true },
  {
    name: "count",
    label: "Events",
    type: "number",
    required: true,
    min: 1,
    max: 1000,
    initial: 1,
    half: true,
  },
  { name: "data", label: "Data (JSON or text)", type: "textarea", initial: DRAFT.data },
];

const SUBSCRIBE_FIELDS: Field[] = [
  {
    name: "topics",
    label: "Topics",
    required: true,
    initial: "demo.#",
    hint: "Separate topics with spaces. * matches one word, and # any number of words.",
  },
  {
    name: "from",
    label: "Start from",
    options: [
      ["latest", "New events"],
      ["earliest", "The earliest event"],
    ],
  },
];

function draftOf(form: HTMLFormElement): Draft {
  const values = new Values(form);
  return { topic: values.text("topic"), type: values.text("type"), data: values.text("data") };
}

function PublishCard({ onDraft }: { onDraft: (draft: Draft) => void }): JSX.Element {
  const publisher = useMemo(() => new Publisher(), []);
  const [result, setResult] = useState({ text: "", isError: false });
  const [isBusy, setBusy] = useState(false);
  const onSubmit = async (event: TargetedEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (isBusy) return;
    const form = event.currentTarget;
    const [draft, wanted] = [draftOf(form), new Values(form).number("count") ?? 1];
    setBusy(true);
    let [sent, id] = [0, ""];
    try {
      // Leaving the page stops the series, which would otherwise continue in another vhost.
      for (; sent < wanted && form.isConnected; sent += 1) id = await publisher.publish(draft);
      setResult({ text: `Published ${plural(sent, "event")}. Last id: ${id}`, isError: false });
    } catch (error) {
      setResult({ text: `Failed after ${plural(sent, "event")}: ${errorText(error)}`, isError: true });
    }
    setBusy(false);
  };
  return (
    <Card title="Publish">
      <form
        class="card-body stack"
        onSubmit={onSubmit}
        onInput={(event) => onDraft(draftOf(event.currentTarget))}
      >
        <Fields fields={PUBLISH_FIELDS} />
        <div class="row">
          <button class="primary" aria-disabled={isBusy}>
            Publish
          </button>
          <output class={result.isError ? "text-bad" : "muted"}>{result.text}</output>
          {result.isError && <HelpLink help={HELP.problems} />}
        </div>
      </form>
    </Card>
  );
}

function FeedCard({ title, feed, onStart }: { title: string; feed: Feed; onStart: () => void }): JSX.Element {
  const { state, events, gaps, reconnects, cursor, rows } = useStore(feed.store);
  const isRunning = state !== "off" && state !== "failed";
  const actions = (
    <>
      <span role="status">
        <Status state={state} />
      </span>
      <button type="button" class="small" onClick={isRunning ? () => feed.stop() : onStart}>
        {isRunning ? "Stop" : "Start"}
      </button>
    </>
  );
  const figures = {
    Events: count(events),
    Gaps: count(gaps),
    Reconnects: count(reconnects),
    Cursor: cursor ?? NONE,
  };
  return (
    <Card title={title} actions={actions}>
      <dl class="figures">
        {Object.entries(figures).map(([label, value]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      {rows.length === 0 ? (
        <Empty title={isRunning ? "Waiting for events" : "Not subscribed"} />
      ) : (
        <ol class="events" tabIndex={0} aria-label={`Events over ${title}`}>
          {rows.map((row) => (
            <li key={row.key} class={row.kind} data-id={row.id}>
              <small class="muted">
                {[time(row.receivedMs), row.heading, row.id].filter(Boolean).join(" · ")}
              </small>
              <code>{row.text}</code>
            </li>
          ))}
        </ol>
      )}
    </Card>
  );
}

function subscriptionOf(form: HTMLFormElement): Subscription {
  const values = new Values(form);
  return {
    topics: values
      .text("topics")
      .split(/[\s,]+/)
      .filter(Boolean),
    from: values.text("from"),
  };
}

export function PlaygroundPage(): JSX.Element {
  const identity = useIdentity();
  const isReadOnly = identity.may_monitor && !identity.may_administer;
  const [draft, setDraft] = useState(DRAFT);
  const form = useRef<HTMLFormElement>(null);
  const feeds = useMemo(() => ({ "Server-Sent Events": new Feed(sse), WebSocket: new Feed(webSocket) }), []);
  useEffect(() => () => Object.values(feeds).forEach((feed) => feed.stop()), []);

  const start = (feed: Feed) => {
    if (form.current?.reportValidity()) void feed.start(subscriptionOf(form.current));
  };
  const onSubmit = (event: Event) => {
    event.preventDefault();
    Object.values(feeds).forEach(start);
  };
  return (
    <Page title="Playground" description="Publish events, and watch them arrive over two transports.">
      <div class="columns">
        {!isReadOnly && <PublishCard onDraft={setDraft} />}
        <Card title="Subscribe">
          <form ref={form} class="card-body stack" onSubmit={onSubmit}>
            <Fields fields={SUBSCRIBE_FIELDS} />
            <div class="row">
              <button class="primary">Start both</button>
            </div>
          </form>
        </Card>
      </div>
      <div class="columns">
        {Object.entries(feeds).map(([title, feed]) => (
          <FeedCard key={title} title={title} feed={feed} onStart={() => start(feed)} />
        ))}
      </div>
      {identity.may_administer && <ExplainCard />}
      <Snippets draft={draft} />
    </Page>
  );
}
