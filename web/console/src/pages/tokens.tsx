// The list of access tokens.
import { admin, path } from "../api/client";
import type { Token } from "../api/types";
import { type Action, actionColumn } from "../components/action";
import { deletion } from "../components/common-actions";
import type { ListProps } from "../components/table";
import { time } from "../lib/format";
import { accessFields, accessOf, Lines, Tags, tagsField, tagsOf } from "./access";

const DAY_MS = 86_400_000;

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
    const { token } = await admin<{ token: string }>("POST", "tokens", { body });
    return { message: "Copy the token now. It cannot be shown again.", secret: token };
  },
});

export const TOKEN_LIST: ListProps<Token> = {
  label: "Tokens",
  path: "tokens",
  defaultSort: "name",
  rowKey: ({ name }) => name,
  emptyHint: "A token logs a client in without a user name and password.",
  columns: [
    { title: "Name", kind: "name", sort: "name", cell: ({ name }) => name },
    { title: "Tags", kind: "text", cell: (token) => <Tags entry={token} /> },
    {
      title: "Access",
      kind: "text",
      secondary: true,
      cell: ({ scopes, permissions }) =>
        permissions.length > 0 ? (
          `Permissions in ${permissions.map(({ vhost }) => vhost).join(", ")}`
        ) : (
          <Lines lines={scopes} />
        ),
    },
    {
      title: "Expires",
      sort: "expires_at_ms",
      secondary: true,
      cell: ({ expires_at_ms }) => (expires_at_ms === null ? "Never" : time(expires_at_ms)),
    },
    actionColumn(({ name, source }) => [
      source === "stored" &&
        deletion({
          noun: "token",
          name,
          path: () => path`tokens/${name}`,
          consequence: "The connections that use it are closed.",
        }),
    ]),
  ],
};
