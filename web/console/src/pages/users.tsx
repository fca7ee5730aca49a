// The lists of users, tokens and vhosts, and the page of one user.
import type { JSX } from "preact";
import { admin, path, replaceLogin } from "../api/client";
import { useResource } from "../api/resource";
import { authorization, basic, session, useIdentity, vhost } from "../api/session";
import type { Permission, TopicPermission, User } from "../api/types";
import { type Action, ActionButton, actionColumn, Actions } from "../components/action";
import { deletion } from "../components/common-actions";
import type { Field } from "../components/form";
import { HELP } from "../components/help";
import { Card, DetailPage, Facts, Page, Tabs, useTab } from "../components/layout";
import { Link } from "../components/links";
import { Empty } from "../components/states";
import { type Column, List, SubList } from "../components/table";
import { count, NONE, yesNo } from "../lib/format";
import { href, navigate } from "../lib/router";
import {
  accessFields,
  accessOf,
  Lines,
  permissionFields,
  permissionOf,
  scopesField,
  scopesOf,
  Tags,
  tagsField,
  tagsOf,
} from "./access";
import { addingToken, TOKEN_LIST } from "./tokens";
import { addingVhost, VHOST_LIST } from "./vhosts";

const limit = (value: number | null): string => (value === null ? "Unlimited" : count(value));

const COLUMNS: Column<User>[] = [
  { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <Link to={["users", name]} /> },
  { title: "Tags", kind: "text", cell: (user) => <Tags entry={user} /> },
  { title: "Scopes", kind: "text", secondary: true, cell: ({ scopes }) => <Lines lines={scopes} /> },
  { title: "Password", secondary: true, cell: (user) => yesNo(user.has_password) },
  { title: "Connections", secondary: true, cell: (user) => limit(user.connections_max) },
];

/** Saves a user. The session continues if that changes its own password, or ends anonymous access. */
async function save(
  name: string,
  body: { password?: string; tags: string[]; scopes?: string[] },
  creates = false,
): Promise<void> {
  const put = () => admin<void>("PUT", path`users/${name}`, { body, creates });
  const [current, header] = [session.value, authorization()];
  const isOwn = current.state === "in" && current.identity.name === name && header?.startsWith("Basic ");
  const isFirst = !header && (body.tags.includes("administrator") || body.scopes?.includes("tag:administrator"));
  const { password } = body;
  return password && (isOwn || isFirst) ? replaceLogin(() => put().then(() => basic(name, password))) : put();
}

const FULL_ACCESS = ["configure:vhost:*", "write:vhost:*", "read:vhost:*"];

/** The first user must be an administrator, and replaces an anonymous one who could enter every vhost. */
const addingUser = (isFirst: boolean): Action => ({
  label: "New user",
  tone: "primary",
  title: "New user",
  submit: "Create",
  fields: [
    { name: "name", label: "Name", required: true, half: true },
    { name: "password", label: "Password", type: "password", required: true, half: true },
    tagsField(isFirst ? ["administrator"] : []),
    ...accessFields(isFirst ? FULL_ACCESS : []),
  ],
  async run(values) {
    const name = values.text("name");
    const body = {
      password: values.text("password"),
      tags: tagsOf(values),
      ...accessOf(values),
    };
    await save(name, body, true);
    navigate(href(["users", name]));
    return `Created user “${name}”.`;
  },
});

const TABS = { users: "Users", tokens: "Tokens", vhosts: "Vhosts" };
const ADDING = { users: addingUser, tokens: addingToken, vhosts: addingVhost };

export function UsersPage(): JSX.Element {
  const tab = useTab(TABS);
  const { anonymous } = useIdentity();
  const emptyHint = anonymous
    ? "The first user must have the tag administrator. Creating it ends anonymous access."
    : "Clients log in with tokens or JWTs. Add a user to allow a login with a password.";
  return (
    <Page title="Users" actions={<ActionButton action={ADDING[tab](anonymous)} />}>
      <Tabs tabs={TABS} />
      {tab === "users" && (
        <List
          label="Users"
          path="users"
          defaultSort="name"
          columns={COLUMNS}
          rowKey={({ name }) => name}
          emptyHint={emptyHint}
        />
      )}
      {tab === "tokens" && <List {...TOKEN_LIST} />}
      {tab === "vhosts" && <List {...VHOST_LIST} />}
    </Page>
  );
}

function editing({ name, tags, connections_max }: User): Action {
  return {
    label: "Edit",
    tone: "primary",
    title: `Edit “${name}”`,
    description: "Changing the password or removing a tag closes the user's connections.",
    submit: "Save",
    fields: [
      { name: "password", label: "New password", type: "password", placeholder: "Unchanged" },
      tagsField(tags),
      {
        name: "connections_max",
        label: "Connection limit",
        type: "number",
        min: 0,
        initial: connections_max,
        placeholder: "Unlimited",
      },
    ],
    async run(values) {
      const body = {
        password: values.optional("password"),
        tags: tagsOf(values),
        connections_max: values.number("connections_max") ?? null,
      };
      await save(name, body);
      return `Saved user “${name}”.`;
    },
  };
}

/** Edits `existing`, or grants access to another vhost. */
function granting(user: string, existing?: Permission): Action {
  return {
    label: existing ? "Change" : "Grant access",
    title: existing ? `Permissions in “${existing.vhost}”` : "Grant access to a vhost",
    description:
      "Each is a regular expression. A new or changed one must match the whole name of a queue, exchange or topic.",
    submit: "Save",
    fields: permissionFields(existing),
    async run(values) {
      const body = permissionOf(values, existing);
      if (!existing) {
        const params = { user, vhost: body.vhost };
        const { permissions } = await admin<{ permissions: Permission[] }>("GET", "permissions", { params });
        if (permissions.some(({ vhost }) => vhost === body.vhost)) {
          throw new Error(`The user already has permissions in “${body.vhost}”. Edit those instead.`);
        }
      }
      await admin("PUT", path`users/${user}/permissions`, { body });
      return "Saved the permissions.";
    },
  };
}

/** Edits `existing`, or restricts the routing keys of another exchange. */
function restricting(user: string, existing?: TopicPermission): Action {
  const place: Field[] = [
    { name: "vhost", label: "Vhost", required: true, initial: vhost(), half: true },
    { name: "exchange", label: "Exchange", required: true, initial: "amq.topic", half: true },
  ];
  const keys = (["write", "read"] as const).map(
    (name): Field => ({ name, label: `May ${name}`, initial: existing?.[name], placeholder: "Nothing" }),
  );
  return {
    label: existing ? "Change" : "Restrict keys",
    title: existing ? `Routing keys of “${existing.exchange}”` : "Restrict the routing keys of an exchange",
    description: "Each is a regular expression. A new or changed one must match the whole key.",
    submit: "Save",
    fields: existing ? keys : [...place, ...keys],
    async run(values) {
      const { vhost, exchange } = existing ?? { vhost: values.text("vhost"), exchange: values.text("exchange") };
      const body = { write: values.text("write"), read: values.text("read") };
      await admin("PUT", path`users/${user}/topic-permissions/${exchange}`, { body, params: { vhost } });
      return "Saved the topic permissions.";
    },
  };
}

function unrestricting(user: string, { vhost, exchange }: TopicPermission): Action {
  const action = deletion({
    noun: "the topic permissions on",
    name: exchange,
    path: () => path`users/${user}/topic-permissions/${exchange}`,
    params: { vhost },
    consequence: "The user may then use every routing key.",
  });
  return { ...action, label: "Remove" };
}

function pattern<T>(title: string, field: keyof T): Column<T> {
  const cell = (row: T) =>
    row[field] ? <code>{String(row[field])}</code> : <span class="muted">{NONE}</span>;
  return { title, kind: "text", cell };
}

function Permissions({ user }: { user: User }): JSX.Element {
  const { name } = user;
  const isStored = user.source === "stored";
  const params = { user: name, vhost: null };
  const revoking = ({ vhost }: Permission): Action => ({
    ...deletion({
      noun: "the permissions in",
      name: vhost,
      path: () => path`users/${name}/permissions`,
      params: { vhost },
      consequence: "The user's connections to this vhost are closed.",
    }),
    label: "Revoke",
  });
  return (
    <>
      <Card title="Permissions" actions={isStored && <ActionButton action={granting(name)} small />}>
        <SubList<Permission>
          label="Permissions"
          path="permissions"
          params={params}
          rowKey={({ vhost }) => vhost}
          columns={[
            pattern("Vhost", "vhost"),
            pattern("Configure", "configure"),
            pattern("Write", "write"),
            pattern("Read", "read"),
            actionColumn((row) => (isStored ? [granting(name, row), revoking(row)] : [])),
          ]}
        />
      </Card>
      <Card title="Topic permissions" actions={isStored && <ActionButton action={restricting(name)} small />}>
        <SubList<TopicPermission>
          label="Topic permissions"
          path="topic-permissions"
          member="topic_permissions"
          params={params}
          rowKey={({ vhost, exchange }) => JSON.stringify([vhost, exchange])}
          emptyHint="Routing keys are not restricted."
          help={HELP.permissions}
          columns={[
            pattern("Vhost", "vhost"),
            pattern("Exchange", "exchange"),
            pattern("Write", "write"),
            pattern("Read", "read"),
            actionColumn((row) => (isStored ? [restricting(name, row), unrestricting(name, row)] : [])),
          ]}
        />
      </Card>
    </>
  );
}

function changingScopes({ name, scopes }: User): Action {
  return {
    label: scopes ? "Change scopes" : "Add scopes",
    title: `Scopes of “${name}”`,
    description: "Removing a scope closes the user's connections to its vhost.",
    submit: "Save",
    fields: [scopesField(scopes)],
    async run(values) {
      await admin("PUT", path`users/${name}`, { body: { scopes: scopesOf(values) } });
      return "Saved the scopes.";
    },
  };
}

function Scopes({ user }: { user: User }): JSX.Element {
  const changing = user.source === "stored" && <ActionButton action={changingScopes(user)} small />;
  return (
    <Card title="Scopes" actions={changing}>
      {user.scopes ? (
        <p class="card-body">
          <Lines lines={user.scopes} />
        </p>
      ) : (
        <Empty title="No scopes" help={HELP.scopes}>
          Give the user either scopes or permissions.
        </Empty>
      )}
    </Card>
  );
}

/** Offers scopes only while the user has no permissions of either kind. */
function PermissionsOrScopes({ user }: { user: User }): JSX.Element {
  const params = { user: user.name, vhost: null, max: 1 };
  const permissions = useResource<{ total: number }>("permissions", params);
  const topicPermissions = useResource<{ total: number }>("topic-permissions", params);
  return (
    <>
      {permissions.data?.total === 0 && topicPermissions.data?.total === 0 && <Scopes user={user} />}
      <Permissions user={user} />
    </>
  );
}

function changingRules({ name, own_topic_rules }: User): Action {
  const hint = "One on each line. The shared rules of the configuration follow them.";
  return {
    label: "Change rules",
    title: `Topic rules of “${name}”`,
    submit: "Save",
    fields: [{ name: "rules", label: "Topic rules", type: "textarea", initial: own_topic_rules?.join("\n"), hint }],
    async run(values) {
      const rules = values.text("rules").split("\n").map((rule) => rule.trim());
      await admin("PUT", path`users/${name}`, { body: { topic_rules: rules.filter(Boolean) } });
      return "Saved the topic rules.";
    },
  };
}

/** Scopes, topic rules and permissions cannot be combined, so this shows only the kind that the user has. */
function Access({ user }: { user: User }): JSX.Element {
  if (user.scopes) return <Scopes user={user} />;
  if (!user.topic_rules && !user.own_topic_rules) return <PermissionsOrScopes user={user} />;
  return (
    <Card title="Topic rules" actions={user.source === "stored" && <ActionButton action={changingRules(user)} small />}>
      <p class="card-body">{user.topic_rules ? <Lines lines={user.topic_rules} /> : "None"}</p>
    </Card>
  );
}

export function UserPage({ name }: { name: string }): JSX.Element {
  const deleting = deletion({
    noun: "user",
    name,
    path: () => path`users/${name}`,
    consequence: "The user's connections are closed.",
    then: href(["users"]),
  });
  return (
    <DetailPage
      title={name}
      parents={[["Users", href(["users"])]]}
      resource={useResource<User>(path`users/${name}`)}
      badges={(user) => <Tags entry={user} />}
      actions={(user) => user.source === "stored" && <Actions actions={[editing(user), deleting]} />}
    >
      {(user) => (
        <>
          <Access user={user} />
          <Card title="Settings">
            <Facts
              items={[
                ["Password", yesNo(user.has_password)],
                ["Connection limit", limit(user.connections_max)],
                ["Channel limit", limit(user.channels_max)],
              ]}
            />
          </Card>
        </>
      )}
    </DetailPage>
  );
}
