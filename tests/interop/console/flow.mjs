// The flow diagram: it fits, zooms, has no empty band, and labels each node in full.
/* global document */
import assert from "node:assert/strict";
import { DESKTOP, PHONE } from "./browser.mjs";
import { check, eventually } from "./harness.mjs";
import { screenshot } from "./pages.mjs";

const LONG_PATH = [
  "publisher:cloudevents",
  "exchange:amq.topic",
  "topic:orders.created",
  "subscription:orders.#",
  "route:orders.created-to-mails-for-all-customers",
  "queue:mails",
  "consumer:bunqueue",
];
/** The layout pushes the unconnected parts of this graph far apart. */
const PATHS = [
  LONG_PATH,
  ["publisher:stomp", "exchange:amq.topic", "queue:billing", "consumer:cloudevents"],
  ["publisher:bunqueue", "exchange:shop", "queue:shipping", "consumer:cloudevents"],
  ["publisher:stomp", "exchange:shop", "queue:audit", "consumer:cloudevents"],
  ["exchange:shop", "queue:search", "consumer:stomp"],
  ["exchange:logs", "queue:stock"],
  ["exchange:shop", "queue:returns", "consumer:cloudevents"],
  ["publisher:stomp", "queue:archive"],
];
const FIGURES = {
  "exchange:shop": { rate_in: 15.4, rate_out: 38 },
  "queue:billing": { rate_in: 123_456, rate_out: 234_567, messages: 1_234_567 },
};

/** A response of `/flow` with seven columns. Real rates would vary. */
const FLOW = {
  interval_ms: 5000,
  omitted: { nodes: 0, edges: 0 },
  nodes: [...new Set(PATHS.flat())].map((id) => {
    const [kind, name] = id.split(":");
    return { id, kind, name, topic: null, rate_in: 5, rate_out: 5, messages: 0, ...FIGURES[id] };
  }),
  edges: [...new Set(PATHS.flatMap((path) => path.slice(1).map((to, n) => `${path[n]} ${to}`)))].map(
    (edge) => {
      const [from, to] = edge.split(" ");
      return { from, to, rate: 5 };
    },
  ),
};

/** Runs in the page. Lengths are in pixels on the screen. */
function measure() {
  const frame = document.querySelector(".flow");
  const boxes = [...frame.querySelectorAll(".flow-node")].map((node) => node.getBoundingClientRect());
  const { top, right } = frame.getBoundingClientRect();
  let [bottom, band] = [top, 0];
  for (const box of boxes.toSorted((a, b) => a.top - b.top)) {
    band = Math.max(band, box.top - bottom);
    bottom = Math.max(bottom, box.bottom);
  }
  const clipped = [...frame.querySelectorAll("a > *")].filter((line) => line.scrollWidth > line.clientWidth);
  return {
    hidden: boxes.filter((box) => box.right > right).length,
    overlaps: boxes.some((a) => boxes.some((b) => a.left === b.left && a.top < b.top && a.bottom > b.top)),
    canScroll: frame.scrollWidth > frame.clientWidth,
    clipped: clipped.map((line) => line.textContent),
    nodeHeight: boxes[0].height,
    band,
  };
}

/** @param {import("./browser.mjs").Console} ui */
export async function checkFlow(ui) {
  const fitted = () =>
    eventually(async () => {
      const { hidden, canScroll, clipped, ...sizes } = await ui.page.evaluate(measure);
      assert.deepEqual({ hidden, canScroll, clipped }, { hidden: 0, canScroll: false, clipped: [] });
      assert.ok(!sizes.overlaps, "nodes overlap");
      return sizes;
    });
  await ui.page.route(/\/v1\/flow/, (route) => route.fulfill({ json: FLOW }));

  await check("a node of the flow shows what enters it, what leaves it and its whole backlog", async () => {
    await ui.go("flow");
    await ui.expectText("15.4 → 38/s", ui.main.getByTitle("shop", { exact: true }));
    await ui.expectText("depth 1.23M", ui.main.getByTitle("billing", { exact: true }));
  });

  for (const [name, size] of Object.entries({ desktop: DESKTOP, phone: PHONE })) {
    await check(`the flow fits a ${name} without an empty band, and zooms`, async () => {
      await ui.page.setViewportSize(size);
      const { nodeHeight, band } = await fitted();
      assert.ok(band < nodeHeight, `an empty band of ${band} px`);
      await screenshot(ui, `flow-wide-${name}`);

      await ui.button("Zoom in").click();
      await eventually(async () =>
        assert.ok((await ui.page.evaluate(measure)).nodeHeight > 1.4 * nodeHeight),
      );
      await ui.page.locator(".flow").evaluate((frame) => frame.scrollTo(frame.scrollWidth, 0));
      const { hidden, canScroll } = await ui.page.evaluate(measure);
      assert.deepEqual({ hidden, canScroll }, { hidden: 0, canScroll: true });
      await screenshot(ui, `flow-zoomed-${name}`);
      await ui.button(name === "phone" ? "Fit" : "Zoom out").click();
      assert.equal(Math.round((await fitted()).nodeHeight), Math.round(nodeHeight));
    });
  }
  await ui.page.setViewportSize(DESKTOP);
  await ui.page.unrouteAll({ behavior: "ignoreErrors" });
}
