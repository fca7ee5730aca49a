// Payload schemas: their list, and the page of one schema.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Schema } from "../api/types";
import { type Action, ActionButton, Actions } from "../components/action";
import { deletion } from "../components/common-actions";
import type { Field } from "../components/form";
import { Card, Code, DetailPage, Facts, Page } from "../components/layout";
import { Link } from "../components/links";
import { type Column, List, numeric } from "../components/table";
import { count, json, yesNo } from "../lib/format";
import { href, navigate } from "../lib/router";

/** Edits `schema`, or creates one. */
function saving(schema?: Schema): Action {
  const nameField: Field[] = schema ? [] : [{ name: "name", label: "Name", required: true }];
  const targets = ["all", "topics", "queues"];
  return {
    label: schema ? "Edit" : "New schema",
    tone: "primary",
    title: schema ? `Edit “${schema.name}”` : "New schema",
    description: "The mode “enforce” refuses invalid messages at once. “warn” only counts and logs them.",
    submit: "Save",
    fields: [
      ...nameField,
      {
        name: "pattern",
        label: "Pattern",
        required: true,
        initial: schema?.pattern,
        placeholder: "orders.#",
        hint: "The topics or queues to check. * matches one word, and # any number of words.",
      },
      {
        name: "types",
        label: "Event types",
        initial: schema?.types?.join(", "),
        placeholder: "order.created, order.changed",
        hint: "Checks only events of these types, separated by commas. Leave it empty to check all.",
      },
      { name: "apply_to", label: "Applies to", options: targets, initial: schema?.apply_to, half: true },
      { name: "mode", label: "Mode", options: ["enforce", "warn"], initial: schema?.mode, half: true },
      {
        name: "check_formats",
        label: "Check formats",
        type: "checkbox",
        initial: schema?.check_formats ?? true,
        hint: "Checks formats such as date-time. Turn it off for a schema from Pydantic, Zod or TypeBox.",
      },
      {
        name: "schema",
        label: "JSON Schema",
        type: "textarea",
        required: true,
        initial: schema && json(schema.schema),
        placeholder: '{"type": "object", "required": ["id"]}',
      },
    ],
    async run(values) {
      const name = schema?.name ?? values.text("name");
      const body = {
        pattern: values.text("pattern"),
        types: values.text("types").split(",").map((type) => type.trim()).filter(Boolean),
        apply_to: values.text("apply_to"),
        mode: values.text("mode"),
        check_formats: values.flag("check_formats"),
        schema: values.json("schema"),
      };
      await admin("PUT", path`schemas/${name}`, { body, creates: !schema });
      if (!schema) navigate(href(["schemas", name]));
      return `Saved schema “${name}”.`;
    },
  };
}

const COLUMNS: Column<Schema>[] = [
  { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <Link to={["schemas", name]} /> },
  { title: "Pattern", kind: "text", sort: "pattern", cell: ({ pattern }) => <code>{pattern}</code> },
  { title: "Applies to", sort: "apply_to", secondary: true, cell: ({ apply_to }) => apply_to },
  { title: "Mode", sort: "mode", secondary: true, cell: ({ mode }) => mode },
  numeric("Checked", "checked", { secondary: true }),
  numeric("Invalid", "invalid"),
];

export function SchemasPage(): JSX.Element {
  return (
    <Page title="Schemas" actions={<ActionButton action={saving()} />}>
      <List
        label="Schemas"
        path="schemas"
        member="schemas"
        defaultSort="name"
        columns={COLUMNS}
        rowKey={({ name }) => name}
        emptyHint="A JSON Schema validates the messages of every topic or queue whose name matches."
      />
    </Page>
  );
}

export function SchemaPage({ name }: { name: string }): JSX.Element {
  const list = href(["schemas"]);
  const deleting = deletion({
    noun: "schema",
    name,
    path: () => path`schemas/${name}`,
    consequence: "New messages are no longer checked against it.",
    then: list,
  });
  return (
    <DetailPage
      title={name}
      parents={[["Schemas", list]]}
      resource={useResource<Schema>(path`schemas/${name}`)}
      actions={(schema) => <Actions actions={[saving(schema), deleting]} />}
    >
      {(schema) => (
        <div class="columns">
          <Card title="Validation">
            <Facts
              items={[
                ["Pattern", <code>{schema.pattern}</code>],
                ["Event types", schema.types?.join(", ") || "all"],
                ["Applies to", schema.apply_to],
                ["Mode", schema.mode],
                ["Check formats", yesNo(schema.check_formats ?? true)],
                ["Checked", count(schema.checked)],
                ["Invalid", count(schema.invalid)],
              ]}
            />
          </Card>
          <Card title="JSON Schema">
            <div class="card-body">
              <Code>{json(schema.schema)}</Code>
            </div>
          </Card>
        </div>
      )}
    </DetailPage>
  );
}
