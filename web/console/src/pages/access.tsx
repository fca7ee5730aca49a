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

export const PATTERN_HELP =
  "Permissions are regular expressions over the names of queues, exchanges and topics.";
