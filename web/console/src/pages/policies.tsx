// Policies and operator policies: their lists, and the page of one policy.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Policy } from "../api/types";
import { type Action, ActionButton, Actions } from "../components/action";
import { deletion } from "../components/common-actions";
import type { Field } from "../components/form";
import { Card, DetailPage, Facts, members, Page, Tabs, useTab } from "../components/layout";
import { Link } from "../components/links";
import { type Column, List, numeric } from "../components/table";
import { json, text } from "../lib/format";
import { href, navigate } from "../lib/router";

const TABS = { policies: "Policies", "operator-policies": "Operator policies" };
const NOUNS = { policies: "policy", "operator-policies": "operator policy" };

type Kind = keyof typeof TABS;

/** Edits `policy`, or creates one. */
function saving(kind: Kind, policy?: Policy): Action {
  const nameField: Field[] = policy ? [] : [{ name: "name", label: "Name", required: true }];
  const targets = ["all", "queues", "classic_queues", "quorum_queues", "streams", "topics", "exchanges"];
  return {
    label: policy ? "Edit" : `New ${NOUNS[kind]}`,
    tone: "primary",
    title: policy ? `Edit “${policy.name}”` : `New ${NOUNS[kind]}`,
    description: "It applies to existing objects at once, so a lower limit can drop messages.",
    submit: "Save",
    fields: [
      ...nameField,
      {
        name: "pattern",
        label: "Pattern",
        required: true,
        initial: policy?.pattern,
        placeholder: "^orders",
        hint: "A regular expression that is searched for in the name.",
      },
      { name: "apply_to", label: "Applies to", options: targets, initial: policy?.apply_to, half: true },
      { name: "priority", label: "Priority", type: "number", initial: policy?.priority ?? 0, half: true },
      {
        name: "definition",
        label: "Definition (JSON)",
        type: "textarea",
        required: true,
        initial: policy && json(policy.definition),
        placeholder: '{"max-length": 10000}',
        hint: "Keys include max-length, max-age, message-ttl, overflow and dead-letter-exchange.",
      },
    ],
    async run(values) {
      const name = policy?.name ?? values.text("name");
      const body = {
        pattern: values.text("pattern"),
        apply_to: values.text("apply_to"),
        priority: values.number("priority"),
        definition: values.json("definition"),
      };
      await admin("PUT", path`${kind}/${name}`, { body, creates: !policy });
      if (!policy) navigate(href([kind, name]));
      return `Saved ${NOUNS[kind]} “${name}”.`;
    },
  };
}

export function PoliciesPage(): JSX.Element {
  const kind = useTab(TABS);
  const columns: Column<Policy>[] = [
    { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <Link to={[kind, name]} /> },
    { title: "Pattern", kind: "text", sort: "pattern", cell: ({ pattern }) => <code>{pattern}</code> },
    { title: "Applies to", sort: "apply_to", secondary: true, cell: ({ apply_to }) => apply_to },
    {
      title: "Definition",
      kind: "text",
      secondary: true,
      cell: (row) => <code>{text(row.definition)}</code>,
    },
    numeric("Priority", "priority", { secondary: true }),
  ];
  return (
    <Page title="Policies" actions={<ActionButton action={saving(kind)} />}>
      <Tabs tabs={TABS} />
      <List
        key={kind}
        label={TABS[kind]}
        path={kind}
        member={kind.replace("-", "_")}
        defaultSort="name"
        columns={columns}
        rowKey={({ name }) => name}
        emptyHint="A policy sets limits, expiry or dead-lettering for every object whose name matches."
      />
    </Page>
  );
}

export function PolicyPage({ kind, name }: { kind: Kind; name: string }): JSX.Element {
  const list = href(["policies"], { tab: kind });
  const deleting = deletion({
    noun: NOUNS[kind],
    name,
    path: () => path`${kind}/${name}`,
    consequence: "The objects that it matches return to their own settings, or to another policy.",
    then: list,
  });
  return (
    <DetailPage
      title={name}
      parents={[[TABS[kind], list]]}
      resource={useResource<Policy>(path`${kind}/${name}`)}
      actions={(policy) => <Actions actions={[saving(kind, policy), deleting]} />}
    >
      {(policy) => (
        <div class="columns">
          <Card title="Scope">
            <Facts
              items={[
                ["Pattern", <code>{policy.pattern}</code>],
                ["Applies to", policy.apply_to],
                ["Priority", policy.priority],
              ]}
            />
          </Card>
          <Card title="Definition">
            <Facts
              items={[...members(policy.definition), ["Ignored keys", policy.ignored_keys.join(", ")]]}
            />
          </Card>
        </div>
      )}
    </DetailPage>
  );
}
