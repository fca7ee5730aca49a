// The list of topics, and the page of one topic or pattern.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useHistory } from "../api/history";
import { useResource } from "../api/resource";
import type { Topic } from "../api/types";
import { type Action, Actions } from "../components/action";
import { deletion, publishing, removingEvents } from "../components/common-actions";
import type { Field } from "../components/form";
import { HistoryCharts } from "../components/history";
import { Card, DetailPage, Facts, Page, Stats, Tabs, useTab } from "../components/layout";
import { Link, policyFacts } from "../components/links";
import { type Column, Filter, List, numeric, SubList } from "../components/table";
import { bytes, count, duration, elapsed, rate } from "../lib/format";
import { href, navigate, useLocation } from "../lib/router";
import { Subscribers } from "./connections";
import { addingGroup, GROUP_LIST } from "./groups";
import { Messages, MESSAGES_PER_PAGE } from "./messages";
import { Losses } from "./problems";
import { RetainedMessages } from "./retained";

const COLUMNS: Column<Topic>[] = [
  { title: "Name", kind: "name", sort: "name", cell: (topic) => <Link to={["topics", topic.name]} /> },
  numeric("Events", "events"),
  numeric("Subscribers", "subscribers"),
  numeric("Published", "rates.published", { format: rate, secondary: true }),
  numeric("Next offset", "next_offset", { secondary: true }),
  numeric("Oldest", "oldest_age_ms", { format: elapsed, secondary: true }),
  numeric("Size", "bytes", { format: bytes, secondary: true }),
];

const LIMITS = {
  age_ms_max: { label: "Maximum age", unit: "ms", format: duration },
  bytes_max: { label: "Maximum size", unit: "bytes", format: bytes },
};

type Limit = keyof typeof LIMITS;

const LIMIT_NAMES = Object.keys(LIMITS) as Limit[];

const isUnlimited = (value: number): boolean => value > Number.MAX_SAFE_INTEGER;

const limitOf = (topic: Topic, name: Limit): string =>
  isUnlimited(topic[name]) ? "None" : LIMITS[name].format(topic[name]);

function limitField(name: Limit): Field {
  const { label, unit } = LIMITS[name];
  return { name, label: `${label} (${unit})`, type: "number", min: 0, hint: "0 keeps no events." };
}

function retaining(topic: Topic): Action {
  const fields = (name: Limit): Field[] => [
    {
      name: `${name}_change`,
      label: LIMITS[name].label,
      options: [
        ["keep", `Unchanged: ${limitOf(topic, name)}`],
        ["set", "Another limit"],
        ["default", "Server default"],
      ],
    },
    {
      ...limitField(name),
      required: true,
      initial: isUnlimited(topic[name]) ? null : topic[name],
      when: [`${name}_change`, "set"],
    },
  ];
  return {
    label: "Retention",
    title: `Change the retention of “${topic.name}”`,
    description: "A lower limit deletes older events at once, even if a group has not read them.",
    submit: "Save",
    fields: LIMIT_NAMES.flatMap(fields),
    async run(values) {
      const changed = LIMIT_NAMES.filter((name) => values.text(`${name}_change`) !== "keep");
      if (changed.length === 0) return "The retention is unchanged.";
      const body = Object.fromEntries(changed.map((name) => [name, values.number(name) ?? null]));
      await admin("PATCH", path`topics/${topic.name}`, { body });
      return "Changed the retention.";
    },
  };
}

const declaring: Action = {
  label: "New topic",
  tone: "primary",
  title: "New topic",
  submit: "Create",
  fields: [
    { name: "name", label: "Name", required: true },
    ...LIMIT_NAMES.map((name) => ({ ...limitField(name), half: true, placeholder: "Server default" })),
  ],
  async run(values) {
    const name = values.text("name");
    const body = { name, age_ms_max: values.number("age_ms_max"), bytes_max: values.number("bytes_max") };
    await admin("POST", "topics", { body, creates: true });
    navigate(href(["topics", name]));
    return `Created topic “${name}”.`;
  },
};

const LIST_TABS = { topics: "Topics", groups: "Consumer groups", retained: "Retained" };

export function TopicsPage(): JSX.Element {
  const { query } = useLocation();
  const tab = useTab(LIST_TABS);
  return (
    <Page title="Topics" actions={<Actions actions={[tab === "groups" && addingGroup, declaring]} />}>
      <Tabs tabs={LIST_TABS} />
      {tab === "groups" && <List key="groups" {...GROUP_LIST} />}
      {tab === "retained" && <RetainedMessages />}
      {tab === "topics" && (
        <List
          label="Topics"
          path="topics"
          params={{ nonempty: query.has("nonempty") || null }}
          defaultSort="name"
          columns={COLUMNS}
          rowKey={({ name }) => name}
          filters={<Filter name="nonempty" label="Not empty" />}
          emptyHint="The first publish or subscription creates a topic."
        />
      )}
    </Page>
  );
}

function actions(topic: Topic): Action[] {
  const { name, events } = topic;
  return [
    publishing(name, "exchanges/amq.topic/publish", name),
    retaining(topic),
    removingEvents({
      label: "Clear",
      title: `Delete all events of “${name}”?`,
      path: path`topics/${name}/messages`,
    }),
    deletion({
      noun: "topic",
      name,
      path: () => path`topics/${name}`,
      consequence: `This also deletes its groups and its events, currently ${count(events)}.`,
      then: href(["topics"]),
    }),
  ];
}

function Activity({ topic }: { topic: Topic }): JSX.Element {
  return (
    <>
      <Losses of={topic} />
      <HistoryCharts
        history={useHistory(path`topics/${topic.name}/history`)}
        rates={{ published: "Published" }}
        backlog={{ ready: "Events" }}
        backlogTitle="Retained events"
      />
      <Subscribers topic={topic.name} />
      <Card title="Consumer groups">
        <SubList {...GROUP_LIST} params={{ topic: topic.name }} />
      </Card>
      <Card title="Settings">
        <Facts
          items={[
            ["Node", topic.node],
            ["Maximum age", limitOf(topic, "age_ms_max")],
            ["Maximum size", limitOf(topic, "bytes_max")],
            ...policyFacts(topic),
          ]}
        />
      </Card>
    </>
  );
}

/** A group may follow a pattern instead of a topic, so the links to its topic lead here. */
export function PatternPage({ pattern }: { pattern: string }): JSX.Element {
  return (
    <Page title={pattern} parents={[["Topics", href(["topics"])]]} description="A pattern of topics.">
      <Card title="Consumer groups">
        <SubList {...GROUP_LIST} params={{ topic: pattern }} />
      </Card>
    </Page>
  );
}

const TABS = { activity: "Activity", messages: "Messages" };

export function TopicPage({ name }: { name: string }): JSX.Element {
  const tab = useTab(TABS);
  const lastPage = (topic: Topic) =>
    topic.events > MESSAGES_PER_PAGE ? topic.next_offset - MESSAGES_PER_PAGE - 1 : undefined;
  return (
    <DetailPage
      title={name}
      parents={[["Topics", href(["topics"])]]}
      resource={useResource<Topic>(path`topics/${name}`)}
      actions={(topic) => <Actions actions={actions(topic)} />}
    >
      {(topic) => (
        <>
          <Stats
            items={[
              ["Events", count(topic.events)],
              ["Subscribers", count(topic.subscribers)],
              ["First offset", count(topic.first_offset)],
              ["Next offset", count(topic.next_offset)],
              ["Oldest event", elapsed(topic.oldest_age_ms)],
              ["Size", bytes(topic.bytes)],
            ]}
          />
          <Tabs tabs={TABS} />
          {tab === "activity" ? (
            <Activity topic={topic} />
          ) : (
            <Messages section="topics" name={name} lastPage={lastPage(topic)} />
          )}
        </>
      )}
    </DetailPage>
  );
}
