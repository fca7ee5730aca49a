// What the forms and tables of users and tokens share.
import type { JSX } from "preact";
import { vhost } from "../api/session";
import type { Entry, Permission } from "../api/types";
import type { Field, Values } from "../components/form";
import { Badge } from "../components/layout";

export function Tags({ entry }: { entry: Entry }): JSX.Element {
  return (
    <span class="badges">
      {entry.tags.map((tag) => (
        <Badge key={tag} tone="info">
          {tag}
        </Badge>
      ))}
      {entry.source === "config" && <Badge>config file</Badge>}
    </span>
  );
}

export function tagsField(tags: string[] = []): Field {
  const hint = "monitoring may view the console, and administrator may change everything.";
  return { name: "tags", label: "Tags", initial: tags.join(" "), hint };
}

export const tagsOf = (values: Values): string[] =>
  values
    .text("tags")
    .split(/[\s,]+/)
    .filter(Boolean);

/** Scopes or topic rules, one on each line. */
export function Lines({ lines = [] }: { lines?: string[] }): JSX.Element {
  return <code class="lines">{lines.join("\n")}</code>;
}

export function scopesField(scopes: string[] = []): Field {
  const hint =
    "One on each line, such as read:topic:orders.# or write:queue:emails. Append @VHOST for a vhost other than /. " +
    "For full access, enter configure:vhost:* write:vhost:* read:vhost:*";
  return { name: "scopes", label: "Scopes", type: "textarea", initial: scopes.join("\n"), hint };
}

export const scopesOf = (values: Values): string[] => values.text("scopes").split(/\s+/).filter(Boolean);

/** The patterns of a permission, and for a new one its vhost. */
export function permissionFields(existing?: Permission): Field[] {
  const vhostField: Field[] = existing
    ? []
    : [{ name: "vhost", label: "Vhost", required: true, initial: vhost(), half: true }];
  const patterns = (["configure", "write", "read"] as const).map((name): Field => ({
    name,
    label: `May ${name}`,
    initial: existing?.[name] ?? ".*",
    placeholder: "Nothing",
    half: !existing,
  }));
  return [...vhostField, ...patterns];
}

export function permissionOf(values: Values, existing?: Permission): Omit<Permission, "user"> {
  return {
    vhost: existing?.vhost ?? values.text("vhost"),
    configure: values.text("configure"),
    write: values.text("write"),
    read: values.text("read"),
  };
}

/** The access of a new user or token, which has either scopes or permissions. */
export function accessFields(scopes?: string[]): Field[] {
  const options: Field["options"] = [
    ["scopes", "Scopes"],
    ["permissions", "Regular expressions, as in RabbitMQ"],
  ];
  return [
    { name: "access", label: "Grant access with", options, initial: "scopes" },
    { ...scopesField(scopes), required: true, when: ["access", "scopes"] },
    ...permissionFields().map((field): Field => ({ ...field, when: ["access", "permissions"] })),
  ];
}

export function accessOf(values: Values): { scopes: string[] } | { permissions: Omit<Permission, "user">[] } {
  return values.text("access") === "scopes"
    ? { scopes: scopesOf(values) }
    : { permissions: [permissionOf(values)] };
}
