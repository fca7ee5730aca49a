// The list of exchanges, and the page of one exchange.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Exchange } from "../api/types";
import { type Action, ActionButton, Actions } from "../components/action";
import { deletion, publishing } from "../components/common-actions";
import { Badge, Card, DetailPage, Facts, members, Page } from "../components/layout";
import { DEFAULT_EXCHANGE, ExchangeLink, policyFacts } from "../components/links";
import { type Column, List } from "../components/table";
import { yesNo } from "../lib/format";
import { href, navigate } from "../lib/router";
import { Bindings } from "./bindings";
import { Losses } from "./problems";

function Features({ exchange }: { exchange: Exchange }): JSX.Element {
  return (
    <span class="badges">
      {!exchange.durable && <Badge>transient</Badge>}
      {exchange.auto_delete && <Badge>auto-delete</Badge>}
      {exchange.internal && <Badge>internal</Badge>}
      {exchange.policy && <Badge>policy</Badge>}
    </span>
  );
}

const alternate = (exchange: Exchange) =>
  exchange.alternate !== null && <ExchangeLink name={exchange.alternate} />;

const COLUMNS: Column<Exchange>[] = [
  { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <ExchangeLink name={name} /> },
  { title: "Type", sort: "kind", cell: ({ kind }) => kind },
  { title: "Features", secondary: true, cell: (exchange) => <Features exchange={exchange} /> },
  { title: "Alternate", kind: "text", secondary: true, cell: alternate },
];

const declaring: Action = {
  label: "New exchange",
  tone: "primary",
  title: "New exchange",
  submit: "Create",
  fields: [
    { name: "name", label: "Name", required: true },
    {
      name: "kind",
      label: "Type",
      half: true,
      options: ["direct", "fanout", "topic", "headers", "x-consistent-hash", "x-delayed-message"],
    },
    { name: "alternate", label: "Alternate exchange", half: true },
    { name: "arguments", label: "Arguments (JSON)", placeholder: '{"x-delayed-type": "topic"}' },
    { name: "durable", label: "Durable", type: "checkbox", initial: true, half: true },
    { name: "auto_delete", label: "Auto-delete", type: "checkbox", half: true },
  ],
  async run(values) {
    const name = values.text("name");
    const body = {
      name,
      kind: values.text("kind"),
      alternate: values.optional("alternate"),
      arguments: values.json("arguments"),
      durable: values.flag("durable"),
      auto_delete: values.flag("auto_delete"),
    };
    await admin("POST", "exchanges", { body, creates: true });
    navigate(href(["exchanges", name]));
    return `Created exchange “${name}”.`;
  },
};

export function ExchangesPage(): JSX.Element {
  return (
    <Page title="Exchanges" actions={<ActionButton action={declaring} />}>
      <List
        label="Exchanges"
        path="exchanges"
        defaultSort="name"
        columns={COLUMNS}
        rowKey={({ name }) => name}
      />
    </Page>
  );
}

export function ExchangePage({ name }: { name: string }): JSX.Element {
  const isDefault = name === DEFAULT_EXCHANGE;
  const actions = (exchange: Exchange) => [
    !exchange.internal && publishing(name, path`exchanges/${name}/publish`, true),
    !name.startsWith("amq.") &&
      deletion({
        noun: "exchange",
        name,
        path: () => path`exchanges/${name}`,
        consequence: "This also deletes its bindings. Publishing to it will fail.",
        then: href(["exchanges"]),
      }),
  ];
  return (
    <DetailPage
      title={isDefault ? "Default exchange" : name}
      parents={[["Exchanges", href(["exchanges"])]]}
      resource={useResource<Exchange>(path`exchanges/${name}`)}
      badges={(exchange) => <Features exchange={exchange} />}
      actions={(exchange) => <Actions actions={actions(exchange)} />}
    >
      {(exchange) => (
        <>
          <Losses of={exchange} />
          {!isDefault && <Bindings exchange={name} />}
          <Card title="Settings">
            <Facts
              items={[
                ["Type", exchange.kind],
                ["Routing", isDefault && "Delivers to the queue whose name equals the routing key."],
                ["Durable", yesNo(exchange.durable)],
                ["Alternate exchange", alternate(exchange)],
                ...members(exchange.arguments),
                ...policyFacts(exchange),
              ]}
            />
          </Card>
        </>
      )}
    </DetailPage>
  );
}
