// The diagram of how messages travel from publishers to consumers, with live rates.
import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { useResource } from "../api/resource";
import type { Flow, FlowEdge, FlowNode } from "../api/types";
import { Card, Page } from "../components/layout";
import { DEFAULT_EXCHANGE } from "../components/links";
import { Empty, Loaded } from "../components/states";
import { type Column, numeric, Table } from "../components/table";
import { compact, plural, rate } from "../lib/format";
import { layOut, NODE_HEIGHT_MIN } from "../lib/graph-layout";
import { href, setParams, useLocation } from "../lib/router";

const SIZES = [20, 50, 100] as const;
const ZOOM_STEP = 1.5;
const SCALE_MAX = 2;
/** In pixels: the space that stays free below the diagram, and the least height into which it is fitted. */
const MARGIN_BELOW = 32;
const HEIGHT_MIN = 240;

const nameOf = (node: FlowNode): string => node.name || "(default)";

/** Lets a name wrap after its separators rather than within a word or a route's arrow. */
const breakable = (name: string): (string | JSX.Element)[] =>
  name
    .split(/(?<=[.:_/]|->)|(?=->)/)
    .flatMap((part) => [part === "->" ? <span class="flow-arrow">{part}</span> : part, <wbr />]);

const isLinked = (flow: Flow, { id }: FlowNode): boolean =>
  flow.edges.some(({ from, to }) => from === id || to === id);

function linkOf({ kind, name, topic }: FlowNode): string | undefined {
  if (kind === "exchange") return href(["exchanges", name || DEFAULT_EXCHANGE]);
  if (kind === "sessions") return href(["sessions"]);
  if (kind === "group") return href(["topics", topic ?? "", "groups", name]);
  return kind === "queue" || kind === "topic" || kind === "route" ? href([`${kind}s`, name]) : undefined;
}

/** A node's rates differ when it copies, drops or holds messages. */
function rates({ kind, rate_in, rate_out }: FlowNode): string {
  if (kind === "consumer") return rate(rate_in);
  // What enters a subscription is not measured.
  if (kind === "publisher" || kind === "subscription") return rate(rate_out);
  const short = (value: number) =>
    value < 1000 ? rate(value) : `${compact(Number(value.toPrecision(3)))}/s`;
  return `${short(rate_in).replace("/s", "")} → ${short(rate_out)}`;
}

function backlog({ kind, messages }: FlowNode): JSX.Element | null {
  if (!messages || !["queue", "group", "sessions"].includes(kind)) return null;
  return <small>depth {compact(messages)}</small>;
}

/** `null` stands for the scale at which the diagram fits. */
function Zoom(props: {
  scale: number;
  fitting: number;
  onZoom: (scale: number | null) => void;
}): JSX.Element {
  const { scale, fitting, onZoom } = props;
  const zoomBy = (factor: number) => () =>
    onZoom(scale * factor < fitting * 1.01 ? null : Math.min(scale * factor, SCALE_MAX));
  return (
    <div class="toolbar">
      <div class="segmented" role="group" aria-label="Zoom">
        <button type="button" aria-pressed={scale === fitting} onClick={() => onZoom(null)}>
          Fit
        </button>
        <button type="button" onClick={zoomBy(1 / ZOOM_STEP)}>
          Zoom out
        </button>
        <button type="button" onClick={zoomBy(ZOOM_STEP)}>
          Zoom in
        </button>
      </div>
      <span class="muted">{Math.round(scale * 100)}%</span>
    </div>
  );
}

function Diagram({ flow }: { flow: Flow }): JSX.Element {
  const frame = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  const [height, setHeight] = useState(HEIGHT_MIN);
  const [zoom, setZoom] = useState<number | null>(null);
  const [selected, setSelected] = useState<string | null>(null);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry?.contentRect.width ?? 0));
    if (frame.current) observer.observe(frame.current);
    return () => observer.disconnect();
  }, []);
  useLayoutEffect(() => {
    const measure = () => {
      const top = (frame.current?.getBoundingClientRect().top ?? 0) + scrollY;
      setHeight(Math.max(HEIGHT_MIN, Math.round(innerHeight - top - MARGIN_BELOW)));
    };
    measure();
    addEventListener("resize", measure);
    return () => removeEventListener("resize", measure);
  }, [width]);
  // A node's height depends on how its name wraps, which only the browser knows.
  const [heights, setHeights] = useState(new Map<string, number>());
  useLayoutEffect(() => {
    const boxes = [...(frame.current?.querySelectorAll<HTMLElement>(".flow-node") ?? [])];
    const measured = boxes.map((box) => [box.dataset.id ?? "", box.offsetHeight] as const);
    if (measured.some(([id, height]) => heights.get(id) !== height)) setHeights(new Map(measured));
  });

  const layout = layOut(
    flow.nodes.filter((node) => isLinked(flow, node)),
    flow.edges,
    width,
    heights,
  );
  const peak = Math.max(1, ...flow.edges.map((edge) => edge.rate ?? 0));
  const isDimmed = (edge: FlowEdge) => selected !== null && edge.from !== selected && edge.to !== selected;
  const keyOf = (edge: FlowEdge) => JSON.stringify([edge.from, edge.to]);
  const fitting = Math.min(1, width / layout.width, height / layout.height);
  const scale = Math.max(zoom ?? 0, fitting);
  const size = (factor: number) => ({
    width: `${layout.width * factor}px`,
    height: `${layout.height * factor}px`,
  });
  return (
    <>
      <Zoom scale={scale} fitting={fitting} onZoom={setZoom} />
      <div ref={frame} class="flow scroll" tabIndex={0} role="group" aria-label="Flow diagram">
        <div class="flow-extent" style={size(scale)}>
          <div class="flow-canvas" style={{ ...size(1), scale: String(scale) }}>
            <svg width={layout.width} height={layout.height} aria-hidden="true">
              {layout.edges.map(({ edge, path }) => (
                <path
                  key={keyOf(edge)}
                  class={`${edge.rate ? "busy" : "idle"} ${isDimmed(edge) ? "dimmed" : ""}`}
                  d={path}
                  stroke-width={1.5 + 4.5 * Math.sqrt((edge.rate ?? 0) / peak)}
                />
              ))}
              {layout.edges
                .filter(({ edge }) => edge.rate && !isDimmed(edge))
                .map(({ edge, x, y }) => (
                  <text key={`label ${keyOf(edge)}`} x={x} y={y}>
                    {rate(edge.rate)}
                  </text>
                ))}
            </svg>
            {layout.nodes.map(({ node, x, y }) => (
              <a
                key={node.id}
                data-id={node.id}
                class={`flow-node ${node.kind}`}
                href={linkOf(node)}
                title={nameOf(node)}
                style={{
                  left: `${x}px`,
                  top: `${y}px`,
                  width: `${layout.nodeWidth}px`,
                  minHeight: `${NODE_HEIGHT_MIN}px`,
                }}
                onPointerEnter={() => setSelected(node.id)}
                onPointerLeave={() => setSelected(null)}
                onFocus={() => setSelected(node.id)}
                onBlur={() => setSelected(null)}
              >
                <small class="kind">{node.kind}</small>
                <strong>{breakable(nameOf(node))}</strong>
                <small>{rates(node)}</small>
                {backlog(node)}
              </a>
            ))}
          </div>
        </div>
      </div>
    </>
  );
}

function Footnote({ flow }: { flow: Flow }): JSX.Element {
  const hidden = flow.omitted.nodes + flow.nodes.filter((node) => !isLinked(flow, node)).length;
  return (
    <p class="pager muted">
      Objects show their rates as in → out. Dashed lines are idle or not measured. Clients are grouped by protocol, and
      publishers appear while they publish.
      {hidden > 0 && ` Not shown: ${plural(hidden, "quieter or unconnected object")}.`}
    </p>
  );
}

/** The diagram's edges as a table, for screen readers and narrow screens. */
function Links({ flow }: { flow: Flow }): JSX.Element {
  const end = (id: string) => {
    const node = flow.nodes.find((candidate) => candidate.id === id);
    return (
      node && (
        <>
          <span class="muted">{node.kind}</span>{" "}
          <a class="inline" href={linkOf(node)}>
            {breakable(nameOf(node))}
          </a>
        </>
      )
    );
  };
  const columns: Column<FlowEdge>[] = [
    { title: "From", kind: "text", cell: (edge) => end(edge.from) },
    { title: "To", kind: "text", cell: (edge) => end(edge.to) },
    numeric("Rate", "rate", { format: rate }),
  ];
  const rows = flow.edges.toSorted((a, b) => (b.rate ?? 0) - (a.rate ?? 0));
  return (
    <Table
      label="Links"
      columns={columns}
      rows={rows}
      rowKey={({ from, to }) => JSON.stringify([from, to])}
    />
  );
}

export function FlowPage(): JSX.Element {
  const wanted = Number(useLocation().query.get("max"));
  const max = SIZES.find((size) => size === wanted) ?? SIZES[0];
  const resource = useResource<Flow>("flow", { max });
  const sizes = (
    <select
      aria-label="Objects shown"
      value={max}
      onChange={(event) => setParams({ max: event.currentTarget.value })}
    >
      {SIZES.map((size) => (
        <option key={size} value={size}>
          Top {size} objects
        </option>
      ))}
    </select>
  );
  return (
    <Page title="Flow" description="How messages travel from publishers to consumers." actions={sizes}>
      <div class="card">
        <Loaded resource={resource}>
          {(flow) =>
            flow.edges.length === 0 ? (
              <Empty title="Nothing flows yet">Publish a message, for example from the playground.</Empty>
            ) : (
              <>
                <Diagram flow={flow} />
                <Footnote flow={flow} />
              </>
            )
          }
        </Loaded>
      </div>
      {resource.data && resource.data.edges.length > 0 && (
        <Card title="Links">
          <Links flow={resource.data} />
        </Card>
      )}
    </Page>
  );
}
