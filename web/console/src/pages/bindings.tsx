// The bindings of one queue or exchange.
import type { JSX } from "preact";
import { admin } from "../api/client";
import type { Binding } from "../api/types";
import { type Action, ActionButton, actionColumn } from "../components/action";
import type { Field } from "../components/form";
import { Card } from "../components/layout";
import { ExchangeLink, Link } from "../components/links";
import { type Column, SubList } from "../components/table";
import { text } from "../lib/format";

type Owner = { queue: string; exchange?: undefined } | { exchange: string; queue?: undefined };

function binding({ queue, exchange }: Owner): Action {
  const ends: Field[] =
    queue === undefined
      ? [
          { name: "kind", label: "Destination type", options: ["queue", "exchange"], half: true },
          { name: "destination", label: "Destination", required: true, half: true },
        ]
      : [{ name: "exchange", label: "Exchange", required: true, initial: "amq.topic" }];
  return {
    label: "Add binding",
    title: `Add a binding ${queue === undefined ? `from “${exchange}”` : `to “${queue}”`}`,
    submit: "Bind",
    fields: [
      ...ends,
      {
        name: "key",
        label: "Routing key",
        hint: "On a topic exchange, * matches one word and # any number.",
      },
      { name: "arguments", label: "Arguments (JSON)", placeholder: '{"x-match": "all"}' },
    ],
    async run(values) {
      const body = {
        exchange: exchange ?? values.text("exchange"),
        [values.text("kind") === "exchange" ? "to_exchange" : "queue"]: queue ?? values.text("destination"),
        key: values.text("key"),
        arguments: values.json("arguments"),
      };
      await admin("POST", "bindings", { body });
      return "Added the binding.";
    },
  };
}

function unbinding({ exchange, queue, to_exchange, key, arguments: given }: Binding): Action {
  return {
    label: "Unbind",
    tone: "danger",
    title: "Remove this binding?",
    description: `“${exchange}” will stop routing “${key}” to “${queue ?? to_exchange}”.`,
    async run() {
      await admin("DELETE", "bindings", { body: { exchange, queue, to_exchange, key, arguments: given } });
      return "Removed the binding.";
    },
  };
}

const SOURCE: Column<Binding> = {
  title: "Exchange",
  kind: "text",
  sort: "exchange",
  cell: ({ exchange }) => <ExchangeLink name={exchange} />,
};
const DESTINATION: Column<Binding> = {
  title: "Destination",
  kind: "text",
  sort: "queue",
  cell: ({ queue, to_exchange }) =>
    queue === null ? (
      <>
        exchange <ExchangeLink name={to_exchange ?? ""} />
      </>
    ) : (
      <Link to={["queues", queue]} />
    ),
};
const KEY: Column<Binding> = {
  title: "Key",
  kind: "text",
  sort: "key",
  cell: (row) => (
    <code>
      {row.key} {Object.keys(row.arguments).length > 0 && text(row.arguments)}
    </code>
  ),
};

export function Bindings(owner: Owner): JSX.Element {
  return (
    <Card title="Bindings" actions={<ActionButton action={binding(owner)} small />}>
      <SubList
        label="Bindings"
        path="bindings"
        params={{ queue: owner.queue, exchange: owner.exchange }}
        columns={[
          owner.queue === undefined ? DESTINATION : SOURCE,
          KEY,
          actionColumn<Binding>((row) => [row.exchange !== "" && unbinding(row)]),
        ]}
        rowKey={(row) => text(row)}
      />
    </Card>
  );
}
