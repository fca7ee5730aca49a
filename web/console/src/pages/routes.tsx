// The list of routes, and the page of one route.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Route } from "../api/types";
import { type Action, ActionButton, Actions } from "../components/action";
import type { Field, Values } from "../components/form";
import { HelpLink } from "../components/help";
import { Card, DetailPage, Facts, Page, Stats, Status } from "../components/layout";
import { EndpointLink, Link } from "../components/links";
import { type Column, List, numeric } from "../components/table";
import { count } from "../lib/format";
import { href, navigate } from "../lib/router";

/** Shows one end of a route. Only an endpoint in the route's own vhost has a page here. */
function End({ route, end }: { route: Route; end: "from" | "to" }): JSX.Element {
  const [url, vhost] = [route[`${end}_url`], route[`${end}_vhost`]];
  const place = url ? `at ${url}` : vhost && `in ${vhost}`;
  return place ? <>{`${route[end]} ${place}`}</> : <EndpointLink endpoint={route[end]} />;
}

const COLUMNS: Column<Route>[] = [
  { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <Link to={["routes", name]} /> },
  {
    title: "From",
    kind: "text",
    sort: "from",
    secondary: true,
    cell: (route) => <End route={route} end="from" />,
  },
  {
    title: "To",
    kind: "text",
    sort: "to",
    secondary: true,
    cell: (route) => <End route={route} end="to" />,
  },
  { title: "State", sort: "state", cell: ({ state }) => <Status state={state} /> },
  numeric("Forwarded", "forwarded"),
  numeric("Pending", "pending", { secondary: true }),
];

const KINDS: [string, string][] = [
  ["topic", "Topic"],
  ["queue", "Queue"],
  ["jobs", "Job queue"],
  ["exchange", "Exchange"],
];

const PLACES: [string, string][] = [
  ["here", "This vhost"],
  ["vhost", "Another vhost"],
  ["url", "Another broker"],
];

const FILTER: Field = {
  name: "filter",
  label: "Filter",
  placeholder: "type = 'order.paid'",
  hint: "Optional CloudEvents SQL.",
};

/** A URL is typed like a password, because it contains one. */
const urlField = (end: string, side: string): Field => ({
  name: `${end}_url`,
  label: `${side} URL`,
  type: "password",
  autocomplete: "off",
});

const keyField = (end: string, side: string): Field => ({
  name: `${end}_key`,
  label: `${side} key`,
  when: [`${end}_kind`, "exchange"],
});

/** The fields that say where one end is. */
function placeFields(end: "from" | "to", side: string): Field[] {
  return [
    { name: `${end}_place`, label: `${side} location`, options: PLACES },
    { name: `${end}_vhost`, label: `${side} vhost`, required: true, when: [`${end}_place`, "vhost"] },
    {
      ...urlField(end, side),
      required: true,
      hint: "amqps://USER:PASSWORD@HOST/VHOST",
      when: [`${end}_place`, "url"],
    },
    keyField(end, side),
  ];
}

const endpoint = (values: Values, end: string): string => `${values.text(`${end}_kind`)}:${values.text(end)}`;

const adding: Action = {
  label: "New route",
  tone: "primary",
  title: "New route",
  description: "A route copies the events of a topic, or moves the messages of a queue, to its target.",
  submit: "Create",
  fields: [
    { name: "from_kind", label: "Source type", options: KINDS, half: true },
    { name: "from", label: "Source", required: true, placeholder: "orders.#", half: true },
    ...placeFields("from", "Source"),
    { name: "to_kind", label: "Target type", options: KINDS, initial: "queue", half: true },
    { name: "to", label: "Target", required: true, half: true },
    ...placeFields("to", "Target"),
    FILTER,
    { name: "name", label: "Name", hint: "The default is SOURCE->TARGET." },
    { name: "until_empty", label: "Stop when the source queue is empty", type: "checkbox" },
  ],
  async run(values) {
    const places = ["from_vhost", "from_url", "from_key", "to_vhost", "to_url", "to_key"];
    const body = {
      ...Object.fromEntries(places.map((key) => [key, values.optional(key)])),
      until_empty: values.flag("until_empty") || undefined,
      from: endpoint(values, "from"),
      to: endpoint(values, "to"),
      filter: values.optional("filter"),
      name: values.optional("name"),
    };
    const { name } = await admin<Route>("POST", "routes", { body, creates: true });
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
        emptyHint="A route forwards messages between topics, queues and exchanges, also of other brokers."
      />
    </Page>
  );
}

function editing(route: Route): Action {
  const ends = (["from", "to"] as const).map((end) => ({ end, side: end === "from" ? "Source" : "Target" }));
  const endFields = ends.flatMap(({ end, side }) => {
    const [url, colon] = [route[`${end}_url`], route[end].indexOf(":")];
    const fields: Field[] = [
      { name: `${end}_kind`, label: `${side} type`, options: KINDS, initial: route[end].slice(0, colon), half: true },
      { name: end, label: side, required: true, initial: route[end].slice(colon + 1), half: true },
      { ...keyField(end, side), initial: route[`${end}_key`] },
    ];
    const hint = `Leave it empty to keep ${url}.`;
    return url ? [...fields, { ...urlField(end, side), hint }] : fields;
  });
  return {
    label: "Edit",
    title: `Edit route “${route.name}”`,
    description: "What the route has already collected is still forwarded with its old settings.",
    submit: "Save",
    fields: [...endFields, { ...FILTER, initial: route.filter }],
    async run(values) {
      const settings = ends.flatMap(({ end }) => [
        [end, endpoint(values, end)],
        [`${end}_key`, values.optional(`${end}_key`) ?? null],
        [`${end}_url`, values.optional(`${end}_url`)],
      ]);
      const body = { ...Object.fromEntries(settings), filter: values.optional("filter") ?? null };
      await admin("PATCH", path`routes/${route.name}`, { body });
      return `Saved route “${route.name}”.`;
    },
  };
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
      actions={(route) => <Actions actions={route.origin === "config" ? [] : [route.state !== "draining" && editing(route), deleting(route)]} />}
    >
      {(route) => (
        <>
          {route.error && (
            <p class="notice bad" role="alert">
              <span>{route.error}</span>
              <HelpLink />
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
                ["From", <End route={route} end="from" />],
                ["Binding key", route.from_key],
                ["To", <End route={route} end="to" />],
                ["Routing key", route.to_key],
                ["Prefetch", route.prefetch],
                ["Stops", route.until_empty ? "When the source is empty" : null],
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
