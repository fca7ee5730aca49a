// The list of vhosts.
import { admin, path } from "../api/client";
import type { Vhost } from "../api/types";
import { type Action, actionColumn } from "../components/action";
import { deletion } from "../components/common-actions";
import { type ListProps, numeric } from "../components/table";
import { href } from "../lib/router";
import { Tags } from "./access";

export const addingVhost = (): Action => ({
  label: "New vhost",
  tone: "primary",
  title: "New vhost",
  submit: "Create",
  fields: [
    { name: "name", label: "Name", required: true },
    { name: "description", label: "Description" },
  ],
  async run(values) {
    const name = values.text("name");
    const body = { description: values.text("description") };
    await admin("PUT", path`vhosts/${name}`, { body, creates: true });
    return `Created vhost “${name}”.`;
  },
});

function editing({ name, description }: Vhost): Action {
  return {
    label: "Edit",
    title: `Edit “${name}”`,
    submit: "Save",
    fields: [{ name: "description", label: "Description", initial: description }],
    async run(values) {
      await admin("PUT", path`vhosts/${name}`, { body: { description: values.text("description") } });
      return `Saved vhost “${name}”.`;
    },
  };
}

function deleting(name: string): Action {
  const action = deletion({
    noun: "vhost",
    name,
    path: () => path`vhosts/${name}`,
    consequence: "This deletes all of its queues, topics, jobs and messages, and the routes to and from it. It cannot be undone.",
    then: href(["users"], { tab: "vhosts", vhost: null }),
  });
  return {
    ...action,
    fields: [{ name: "name", label: "Type the vhost's name to confirm", required: true }],
    async run(values) {
      if (values.text("name") !== name)
        throw new Error(`“${values.text("name")}” is not the name “${name}”.`);
      return action.run(values);
    },
  };
}

export const VHOST_LIST: ListProps<Vhost> = {
  label: "Vhosts",
  path: "vhosts",
  etags: true,
  defaultSort: "name",
  rowKey: ({ name }) => name,
  columns: [
    {
      title: "Name",
      kind: "name",
      sort: "name",
      cell: ({ name }) => <a href={href(["overview"], { vhost: name })}>{name}</a>,
    },
    { title: "Description", kind: "text", secondary: true, cell: ({ description }) => description },
    { title: "Tags", kind: "text", cell: (vhost) => <Tags entry={vhost} /> },
    numeric("Shard", "shard", { secondary: true }),
    actionColumn((vhost) => [editing(vhost), vhost.source === "stored" && deleting(vhost.name)]),
  ],
};
