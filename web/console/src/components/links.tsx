// Links to the pages of objects.
import type { JSX } from "preact";
import type { WithPolicy } from "../api/types";
import { href } from "../lib/router";
import { type Fact, members } from "./layout";

/** The name under which the admin API addresses the exchange whose name is empty. */
export const DEFAULT_EXCHANGE = "amq.default";

/** Links to the page at `to`. The text is the last segment unless `label` is given. */
export function Link({ to, label }: { to: (string | number)[]; label?: string }): JSX.Element {
  return <a href={href(to)}>{label ?? to.at(-1)}</a>;
}

export function ExchangeLink({ name }: { name: string }): JSX.Element {
  return <Link to={["exchanges", name || DEFAULT_EXCHANGE]} label={name || "(default)"} />;
}

/** Links a route's endpoint, such as `queue:orders`. A topic pattern has no page. */
export function EndpointLink({ endpoint }: { endpoint: string }): JSX.Element {
  const [, kind, name = ""] = /^(\w+):(.*)$/s.exec(endpoint) ?? [];
  if (kind === "topic" && /[*#]/.test(name)) return <>{endpoint}</>;
  const section = kind === "jobs" ? "jobs" : `${kind}s`;
  return <Link to={[section, name]} label={endpoint} />;
}

export function policyFacts({ policy, operator_policy, effective_policy }: WithPolicy): Fact[] {
  return [
    ["Policy", policy && <Link to={["policies", policy]} />],
    ["Operator policy", operator_policy && <Link to={["operator-policies", operator_policy]} />],
    ...members(effective_policy),
  ];
}
