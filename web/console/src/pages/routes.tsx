// The list of routes, and the page of one route.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Route } from "../api/types";
import { type Action, ActionButton, Actions } from "../components/action";
import { Card, DetailPage, Facts, Page, Stats, Status } from "../components/layout";
import { EndpointLink, Link } from "../components/links";
import { type Column, List, numeric } from "../components/table";
import { count } from "../lib/format";
import { href, navigate } from "../lib/router";

const COLUMNS: Column<Route>[] = [
  { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <Link to={["routes", name]} /> },
  {
    title: "From",
    kind: "text",
    sort: "from",
    secondary: true,
    cell: ({ from }) => <EndpointLink endpoint={from} />,
  },
  {
    title: "To",
    kind: "text",
    sort: "to",
    secondary: true,
    cell: ({ to }) => <EndpointLink endpoint={to} />,
  },
  { title: "State", sort: "state", cell: ({ state }) => <Status state={state} /> },
  numeric("Forwarded", "forwarded"),
  numeric("Pending", "pending", { secondary: true }),
];

const KINDS: [string, string][] = [
  ["topic", "Topic"],
  ["queue", "Queue"],
  ["jobs", "Job queue"],
];

const adding: Action = {
  label: "New route",
  tone: "primary",
  title: "New route",
  description: "A route copies the events of a topic, or moves the messages of a queue, to its target.",
  submit: "Create",
  fields: [
    { name: "from_kind", label: "Source type", options: KINDS, half: true },
    { name: "from", label: "Source", required: true, placeholder: "orders.#", half: true },
    { name: "to_kind", label: "Target type", options: KINDS, initial: "queue", half: true },
    { name: "to", label: "Target", required: true, half: true },
    {
      name: "filter",
      label: "Filter",
      placeholder: "type = 'order.paid'",
      hint: "Optional CloudEvents SQL.",
    },
    { name: "name", label: "Name", hint: "The default is SOURCE->TARGET." },
  ],
  async run(values) {
    const endpoint = (end: string) => `${values.text(`${end}_kind`)}:${values.text(end)}`;
    const body = {
      from: endpoint("from"),
      to: endpoint("to"),
      filter: values.optional("filter"),
      name: values.optional("name"),
    };
    const { name } = await admin<Route>("POST", "routes", { body });
    navigate(href(["routes", name]));
    return `Created route “${name}”.`;
  },
};

export function RoutesPage(): JSX.Element {
  return (
    <Page title="Routes" actions={<ActionButton action={adding} />}>
      <List
        label="Routes"
        path="routes"
        defaultSort="name"
        columns={COLUMNS}
        rowKey={({ name }) => name}
        emptyHint="A route forwards messages between topics, queues and job queues."
      />
    </Page>
  );
}

function deleting({ name }: Route): Action {
  return {
    label: "Delete",
    tone: "danger",
    title: `Delete route “${name}”?`,
    description: "Its source and target stay. A route from a topic first forwards its backlog.",
    fields: [{ name: "force", label: "Discard the backlog", type: "checkbox" }],
    async run(values) {
      await admin("DELETE", path`routes/${name}`, { params: { force: values.flag("force") || null } });
      navigate(href(["routes"]));
      return `Deleted route “${name}”.`;
    },
  };
}

export function RoutePage({ name }: { name: string }): JSX.Element {
  return (
    <DetailPage
      title={name}
      parents={[["Routes", href(["routes"])]]}
      resource={useResource<Route>(path`routes/${name}`)}
      badges={({ state }) => <Status state={state} />}
      actions={(route) => <Actions actions={[route.origin !== "config" && deleting(route)]} />}
    >
      {(route) => (
        <>
          {route.error && (
            <p class="notice bad" role="alert">
              {route.error}
            </p>
          )}
          <Stats
            items={[
              ["Forwarded", count(route.forwarded)],
              ["Skipped", count(route.skipped)],
              ["Pending", count(route.pending)],
            ]}
          />
          <Card title="Settings">
            <Facts
              items={[
                ["From", <EndpointLink endpoint={route.from} />],
                ["To", <EndpointLink endpoint={route.to} />],
                ["Filter", route.filter && <code>{route.filter}</code>],
                ["Defined in", route.origin === "config" ? "The configuration file" : "The admin API"],
              ]}
            />
          </Card>
        </>
      )}
    </DetailPage>
  );
}
