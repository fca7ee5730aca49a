// Lays out the flow graph in columns from left to right, in the manner of Sugiyama's method.
import type { FlowEdge, FlowNode } from "../api/types";

export const NODE_HEIGHT_MIN = 64;
const LANE_HEIGHT = 2;
const NODE_WIDTH_MIN = 116;
const NODE_WIDTH_MAX = 200;
const COLUMN_GAP_MIN = 48;
const ROW_GAP = 10;
const ORDERING_SWEEPS = 4;

/** A place in a column: a node, or a lane that lets a long edge pass between nodes. */
interface Slot {
  node?: FlowNode;
  column: number;
  height: number;
  /** The vertical centre. */
  y: number;
  sources: Slot[];
  targets: Slot[];
}

export interface Layout {
  width: number;
  height: number;
  nodeWidth: number;
  nodes: { node: FlowNode; x: number; y: number }[];
  /** `path` is SVG path data, and `x` and `y` locate the edge's label. */
  edges: { edge: FlowEdge; path: string; x: number; y: number }[];
}

/** Gives each node the length of the longest path to it. Edges that close a cycle are ignored. */
function assignColumns(nodes: FlowNode[], edges: FlowEdge[]): Map<string, number> {
  const columns = new Map<string, number>();
  const first = nodes.some((node) => node.kind === "publisher") ? 1 : 0;
  const publishers = new Set(nodes.filter((node) => node.kind === "publisher").map((node) => node.id));
  const visit = (id: string): number => {
    if (!columns.has(id)) {
      // A cycle that returns here sees -1, and so adds nothing.
      columns.set(id, -1);
      const after = edges.filter((edge) => edge.to === id).map((edge) => visit(edge.from) + 1);
      columns.set(id, publishers.has(id) ? 0 : Math.max(first, ...after));
    }
    return columns.get(id) ?? 0;
  };
  const last = Math.max(0, ...nodes.map((node) => visit(node.id)));
  for (const node of nodes) if (node.kind === "consumer") columns.set(node.id, last);
  return columns;
}

const mean = (slots: Slot[], fallback: number): number =>
  slots.length === 0 ? fallback : slots.reduce((sum, slot) => sum + slot.y, 0) / slots.length;

/** Moves each slot as close to its neighbours as the others allow, which reduces crossings. */
function arrange(column: Slot[], neighbours: (slot: Slot) => Slot[]): void {
  const wanted = new Map(column.map((slot) => [slot, mean(neighbours(slot), slot.y)]));
  column.sort((a, b) => (wanted.get(a) ?? 0) - (wanted.get(b) ?? 0));
  let bottom = -Infinity;
  let drift = 0;
  for (const slot of column) {
    const y = wanted.get(slot) ?? 0;
    slot.y = Math.max(y, bottom + ROW_GAP + slot.height / 2);
    bottom = slot.y + slot.height / 2;
    drift += (slot.y - y) / column.length;
  }
  for (const slot of column) slot.y -= drift;
}

/** Moves the slots up to start at 0, and closes the empty bands that unconnected parts leave between them. */
function closeGaps(slots: Slot[]): void {
  const top = (slot: Slot) => slot.y - slot.height / 2;
  let [bottom, shift] = [-ROW_GAP, -Infinity];
  for (const slot of slots.toSorted((a, b) => top(a) - top(b))) {
    shift = Math.max(shift, top(slot) - bottom - ROW_GAP);
    slot.y -= shift;
    bottom = Math.max(bottom, top(slot) + slot.height);
  }
}

/** `heights` has the rendered height of each node, by id. */
export function layOut(
  unordered: FlowNode[],
  unorderedEdges: FlowEdge[],
  availableWidth: number,
  heights: Map<string, number>,
): Layout {
  // The server orders by rate. A fixed order keeps the picture still while rates change.
  const nodes = unordered.toSorted((a, b) => a.id.localeCompare(b.id));
  const edges = unorderedEdges.toSorted((a, b) => a.from.localeCompare(b.from) || a.to.localeCompare(b.to));
  const columnOf = assignColumns(nodes, edges);
  const columns = Array.from({ length: Math.max(0, ...columnOf.values()) + 1 }, (): Slot[] => []);
  const addSlot = (column: number, node?: FlowNode): Slot => {
    const height = node ? (heights.get(node.id) ?? NODE_HEIGHT_MIN) : LANE_HEIGHT;
    const slot = { node, column, height, y: 0, sources: [], targets: [] };
    columns[column]?.push(slot);
    return slot;
  };
  const slots = new Map(nodes.map((node) => [node.id, addSlot(columnOf.get(node.id) ?? 0, node)]));

  const chains = edges.flatMap((edge) => {
    const [from, to] = [slots.get(edge.from), slots.get(edge.to)];
    if (!from || !to) return [];
    const lanes = Array.from({ length: to.column - from.column - 1 }, (_, n) => addSlot(from.column + 1 + n));
    let previous = from;
    for (const slot of to.column > from.column ? [...lanes, to] : []) {
      previous.targets.push(slot);
      slot.sources.push(previous);
      previous = slot;
    }
    return [{ edge, from, rest: [...lanes, to] }];
  });

  for (let sweep = 0; sweep < ORDERING_SWEEPS; sweep += 1) {
    for (const column of columns) arrange(column, (slot) => slot.sources);
    for (const column of columns.toReversed()) arrange(column, (slot) => slot.targets);
  }
  for (const column of columns) arrange(column, (slot) => [...slot.sources, ...slot.targets]);
  const all = columns.flat();
  closeGaps(all);

  const gaps = columns.length - 1;
  const fitting = (availableWidth - gaps * COLUMN_GAP_MIN) / columns.length;
  const nodeWidth = Math.floor(Math.min(Math.max(fitting, NODE_WIDTH_MIN), NODE_WIDTH_MAX));
  const gap = Math.floor(
    Math.max((availableWidth - columns.length * nodeWidth) / (gaps || 1), COLUMN_GAP_MIN),
  );
  const left = (slot: Slot) => slot.column * (nodeWidth + gap);

  return {
    width: columns.length * nodeWidth + gaps * gap,
    height: Math.max(...all.map((slot) => slot.y + slot.height / 2)),
    nodeWidth,
    nodes: all.flatMap((slot) =>
      slot.node ? [{ node: slot.node, x: left(slot), y: slot.y - slot.height / 2 }] : [],
    ),
    edges: chains.map(({ edge, from, rest }) => {
      let [x, y] = [left(from) + nodeWidth, from.y];
      const [next = from] = rest;
      // A label fits best on a lane, where no other edge crosses it.
      const label = next.node
        ? { x: (x + left(next)) / 2, y: (y + next.y) / 2 }
        : { x: left(next) + nodeWidth / 2, y: next.y };
      let path = `M${x} ${y}`;
      for (const slot of rest) {
        path += `C${x + gap / 2} ${y} ${left(slot) - gap / 2} ${slot.y} ${left(slot)} ${slot.y}`;
        [x, y] = [left(slot) + nodeWidth, slot.y];
        if (!slot.node) path += `H${x}`;
      }
      return { edge, path, ...label };
    }),
  };
}
