// The dry run of a publish, which shows where a message would go and where it would stop.
import type { JSX, TargetedEvent } from "preact";
import { useRef, useState } from "preact/hooks";
import { admin, path } from "../api/client";
import type { Explanation, ExplanationStep } from "../api/types";
import { type Field, Fields, Values } from "../components/form";
import { Badge, Card } from "../components/layout";
import { type Column, Table } from "../components/table";
import { errorText } from "../lib/format";
import { isJson } from "../lib/json";

const FIELDS: Field[] = [
  {
    name: "kind",
    label: "Kind of destination",
    half: true,
    options: [
      ["topics", "Topic"],
      ["queues", "Queue"],
      ["exchanges", "Exchange"],
    ],
  },
  { name: "name", label: "Destination", required: true, half: true },
  { name: "key", label: "Routing key", when: ["kind", "exchanges"] },
  { name: "user", label: "As user or token", placeholder: "You", half: true },
  { name: "headers", label: "Headers (JSON)", placeholder: '{"type": "order.paid"}', half: true },
  { name: "data", label: "Payload", type: "textarea", placeholder: '{"hello": "world"}' },
];

const TONES = { passes: "neutral", receives: "good", stops: "bad" } as const;

const COLUMNS: Column<ExplanationStep & { index: number }>[] = [
  {
    title: "Step",
    kind: "text",
    cell: ({ depth, kind, name }) => (
      <span style={{ paddingLeft: `${depth}em` }}>
        <span class="muted">{kind}</span> {name}
      </span>
    ),
  },
  { title: "Result", cell: ({ outcome }) => <Badge tone={TONES[outcome]}>{outcome}</Badge> },
  { title: "Detail", kind: "name", cell: ({ detail }) => detail },
];

const CONCLUSIONS = {
  delivered: ["good", "The message would be delivered."],
  stored: ["warn", "The message would be stored, but no queue or subscriber would receive it now."],
  dropped: ["bad", "The message would be dropped."],
  refused: ["bad", "The message would be refused."],
} as const;

function Result({ outcome, remedy, suggestion, steps, truncated }: Explanation): JSX.Element {
  const [tone, conclusion] = CONCLUSIONS[outcome];
  const sentences = [
    conclusion,
    suggestion === null ? remedy : `Did you mean “${suggestion}”?`,
    truncated && "Further steps are left out.",
  ];
  const rows = steps.map((step, index) => ({ ...step, index }));
  return (
    <>
      <div class="card-body">
        <p class={`notice ${tone}`} role="status">
          {sentences.filter(Boolean).join(" ")}
        </p>
      </div>
      <Table label="Steps" columns={COLUMNS} rows={rows} rowKey={({ index }) => index} />
    </>
  );
}

function explain(values: Values): Promise<Explanation> {
  const kind = values.text("kind");
  const data = values.text("data");
  const body = {
    data,
    key: kind === "exchanges" ? values.text("key") : undefined,
    content_type: isJson(data) ? "application/json" : undefined,
    headers: values.json("headers"),
  };
  const params = { user: values.optional("user") };
  return admin("POST", path`${kind}/${values.text("name")}/explain`, { body, params });
}

export function ExplainCard(): JSX.Element {
  const [result, setResult] = useState<{ explanation?: Explanation; error?: string }>({});
  // A verdict belongs to the input that it was asked for.
  const edits = useRef(0);
  const onInput = () => {
    edits.current += 1;
    setResult({});
  };
  const onSubmit = async (event: TargetedEvent<HTMLFormElement>) => {
    event.preventDefault();
    const asked = edits.current;
    let answer: typeof result;
    try {
      answer = { explanation: await explain(new Values(event.currentTarget)) };
    } catch (error) {
      answer = { error: errorText(error) };
    }
    if (edits.current === asked) setResult(answer);
  };
  return (
    <Card title="Explain a publish">
      <form class="card-body stack" onSubmit={onSubmit} onInput={onInput}>
        <Fields fields={FIELDS} />
        <div class="row">
          <button class="primary">Explain</button>
          <span class={result.error ? "text-bad" : "muted"} aria-live="polite">
            {result.error ?? "Nothing is published."}
          </span>
        </div>
      </form>
      {result.explanation && <Result {...result.explanation} />}
    </Card>
  );
}
