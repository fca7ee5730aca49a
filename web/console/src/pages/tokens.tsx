// The list of access tokens.
import type { JSX } from "preact";
import { admin, path, replaceLogin } from "../api/client";
import { authorization, session } from "../api/session";
import type { Token } from "../api/types";
import { type Action, actionColumn } from "../components/action";
import { deletion } from "../components/common-actions";
import { Badge } from "../components/layout";
import type { ListProps } from "../components/table";
import { time } from "../lib/format";
import { accessFields, accessOf, Lines, scopesField, scopesOf, Tags, tagsField, tagsOf } from "./access";

const DAY_MS = 86_400_000;
const COPY_NOW = "Copy the token now. It cannot be shown again.";

export const addingToken = (): Action => ({
  label: "New token",
  tone: "primary",
  title: "New token",
  submit: "Create",
  fields: [
    { name: "name", label: "Name", required: true, half: true },
    { name: "days", label: "Valid for (days)", type: "number", min: 1, placeholder: "Unlimited", half: true },
    tagsField(),
    ...accessFields(),
  ],
  async run(values) {
    const days = values.number("days");
    const body = {
      name: values.text("name"),
      tags: tagsOf(values),
      ...accessOf(values),
      expires_in_ms: days && days * DAY_MS,
    };
    const { token } = await admin<{ token: string }>("POST", "tokens", { body, creates: true });
    return { message: COPY_NOW, secret: token };
  },
});

const isExpired = ({ expires_at_ms }: Token): boolean => expires_at_ms !== null && expires_at_ms <= Date.now();

function rotating(token: Token): Action {
  const { name } = token;
  const required = isExpired(token);
  return {
    label: "Rotate",
    title: `Replace the secret of “${name}”?`,
    description: "The old secret stops working at once. The token keeps its access, and everything that it owns.",
    fields: [
      { name: "days", label: "Valid for (days)", type: "number", min: 1, required, placeholder: required ? "" : "Unchanged" },
    ],
    async run(values) {
      const days = values.number("days");
      const body = { expires_in_ms: days && days * DAY_MS };
      let secret = "";
      const rotate = async () => {
        ({ token: secret } = await admin<{ token: string }>("POST", path`tokens/${name}/rotate`, { body }));
        return `Bearer ${secret}`;
      };
      const current = session.value;
      const isOwn = current.state === "in" && current.identity.name === name && authorization()?.startsWith("Bearer ");
      await (isOwn ? replaceLogin(rotate) : rotate());
      return { message: COPY_NOW, secret };
    },
  };
}

function changingScopes({ name, scopes }: Token): Action {
  return {
    label: "Change scopes",
    title: `Scopes of “${name}”`,
    description: "The token keeps its secret. Removing a scope closes its connections to that vhost.",
    submit: "Save",
    fields: [scopesField(scopes)],
    async run(values) {
      await admin("PUT", path`tokens/${name}/scopes`, { body: { scopes: scopesOf(values) } });
      return "Saved the scopes.";
    },
  };
}

const hasPermissions = (token: Token): boolean => token.permissions.length + token.topic_permissions.length > 0;

function Access({ token: { scopes = [], permissions, topic_permissions } }: { token: Token }): JSX.Element {
  const patterns = (entry: Record<string, string>) =>
    Object.entries(entry)
      .filter(([, pattern]) => pattern !== "")
      .map(([access, pattern]) => `${access} ${pattern}`)
      .join(", ") || "nothing";
  const lines = [
    ...scopes,
    ...permissions.map(({ vhost, ...entry }) => `in ${vhost}: ${patterns(entry)}`),
    ...topic_permissions.map(({ vhost, exchange, ...entry }) => `keys of ${exchange} in ${vhost}: ${patterns(entry)}`),
  ];
  return <Lines lines={lines} />;
}

function Expiry({ token }: { token: Token }): JSX.Element {
  return (
    <>
      {token.expires_at_ms === null ? "Never" : time(token.expires_at_ms)}{" "}
      {isExpired(token) && <Badge tone="bad">expired</Badge>}
    </>
  );
}

export const TOKEN_LIST: ListProps<Token> = {
  label: "Tokens",
  path: "tokens",
  etags: true,
  defaultSort: "name",
  rowKey: ({ name }) => name,
  emptyHint: "A token logs a client in without a user name and password.",
  columns: [
    { title: "Name", kind: "name", sort: "name", cell: ({ name }) => name },
    { title: "Tags", kind: "text", cell: (token) => <Tags entry={token} /> },
    { title: "Access", kind: "text", below: true, cell: (token) => <Access token={token} /> },
    { title: "Expires", sort: "expires_at_ms", below: true, cell: (token) => <Expiry token={token} /> },
    actionColumn((token) =>
      token.source === "stored"
        ? [
            ...(hasPermissions(token) ? [] : [changingScopes(token)]),
            rotating(token),
            deletion({
              noun: "token",
              name: token.name,
              path: () => path`tokens/${token.name}`,
              consequence: "The connections that use it are closed.",
            }),
          ]
        : [],
    ),
  ],
};
