// A time series chart. Its legend shows the latest values, or those under the pointer.
import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { compact, time } from "../lib/format";
import { useStore } from "../lib/store";
import { theme } from "../lib/theme";

const HEIGHT = 180;
const FONT = "11px system-ui, sans-serif";

export interface Series {
  label: string;
  values: (number | null)[];
}

interface ChartProps {
  label: string;
  timesMs: number[];
  /** The interval that the horizontal axis covers. It ends at the last sample. */
  spanMs: number;
  series: Series[];
  format: (value: number | null | undefined) => string;
}

const clock = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });

function options(element: HTMLElement, props: ChartProps, onHover: (index: number | null) => void) {
  const style = getComputedStyle(element);
  const color = (name: string) => style.getPropertyValue(`--${name}`).trim();
  const axis = { stroke: color("muted"), font: FONT, ticks: { show: false } };
  return {
    width: element.clientWidth,
    height: HEIGHT,
    ms: 1,
    padding: [8, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      x: { range: (_plot, _min, max) => [max - props.spanMs, max] },
      y: { range: (_plot, _min, max) => [0, Math.max(max ?? 0, 1) * 1.1] },
    },
    axes: [
      {
        ...axis,
        size: 26,
        space: 60,
        grid: { show: false },
        incrs: [1, 2, 5, 10, 15, 30].map((minutes) => minutes * 60_000),
        values: (_plot, ticks) => ticks.map((tick) => clock.format(tick)),
      },
      {
        ...axis,
        size: 46,
        grid: { stroke: color("border"), width: 1 },
        values: (_plot, ticks) => ticks.map(compact),
      },
    ],
    series: [
      {},
      ...props.series.map((_, index) => ({
        stroke: color(`series-${index}`),
        fill: index === 0 ? `${color("series-0")}1f` : undefined,
        width: 2,
        points: { show: props.timesMs.length === 1 },
      })),
    ],
    hooks: { setCursor: [(plot) => onHover(plot.cursor.idx ?? null)] },
  } satisfies uPlot.Options;
}

export function Chart(props: ChartProps): JSX.Element {
  const { timesMs, series, format } = props;
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [hovered, setHovered] = useState<number | null>(null);
  const data: uPlot.AlignedData = [timesMs, ...series.map(({ values }) => values)];

  useLayoutEffect(() => {
    const element = container.current;
    if (!element) return;
    const created = (plot.current = new uPlot(options(element, props, setHovered), data, element));
    const observer = new ResizeObserver(() =>
      created.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    observer.observe(element);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [useStore(theme), props.spanMs, series.length, timesMs.length === 1]);
  useLayoutEffect(() => plot.current?.setData(data), [timesMs]);

  const index = hovered ?? timesMs.length - 1;
  return (
    <div class="card-body">
      <ul class="legend">
        {series.map(({ label, values }, position) => (
          <li key={label}>
            <i class={`series-${position}`} />
            {label} <strong>{format(values[index])}</strong>
          </li>
        ))}
        {hovered !== null && <li class="when">{time(timesMs[index])}</li>}
      </ul>
      <div ref={container} class="chart" role="img" aria-label={`Chart: ${props.label}`} />
    </div>
  );
}
