// Line icons on a 24-unit grid. They are decorative, so each needs a text label beside it.
import type { JSX } from "preact";

const circle = (x: number, y: number, r: number): string =>
  `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;

const PATHS = {
  overview: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
  flow: "M2 9h5v6H2zM17 3h5v6h-5zM17 15h5v6h-5zM7 12c6 0 4-6 10-6M7 12c6 0 4 6 10 6",
  queue: "M3 6h18v12H3zM9 6v12M15 6v12",
  topic: "M10 4 8 20M16 4l-2 16M4.5 9h16M3.5 15h16",
  exchange: "M4 8h16l-4-4M20 16H4l4 4",
  route: `${circle(5, 18, 2)}M7 18h2c5 0 1-11 6-11h6l-3-3M21 7l-3 3`,
  job: "M3 8h18v12H3zM9 8V4h6v4M3 13h18",
  connection: "M9 3v5M15 3v5M6 8h12v3a6 6 0 0 1-12 0zM12 17v4",
  session: `${circle(12, 12, 9)}M12 7v5l3 3`,
  webhook: "M21 3 3 10l7 4 4 7zM10 14 21 3",
  agent: "M4 8h16v12H4zM12 8V4h3M9 13v2M15 13v2",
  user: `${circle(12, 8, 4)}M4 21c0-8 16-8 16 0`,
  policy: "M12 3 4 6v6c0 5 4 8 8 9 4-1 8-4 8-9V6zM9 12l2 2 4-4",
  schema: "M9 4H7v6l-3 2 3 2v6h2M15 4h2v6l3 2-3 2v6h-2",
  node: "M3 4h18v6H3zM3 14h18v6H3zM7 7h1M7 17h1",
  playground: "M3 4h18v16H3zM7 9l3 3-3 3M13 15h4",
  file: "M6 3h8l5 5v13H6zM14 3v5h5M9 13h7M9 17h7",
  book: "M12 6c-2-2-6-2-9-1v14c3-1 7-1 9 1 2-2 6-2 9-1V5c-3-1-7-1-9 1zM12 6v14",
  menu: "M4 6h16M4 12h16M4 18h16",
  close: "M6 6l12 12M18 6 6 18",
  search: `${circle(11, 11, 6)}M15.5 15.5 20 20`,
  sun: `${circle(12, 12, 4)}M12 2v2M12 20v2M2 12h2M20 12h2M5 5l1 1M18 18l1 1M5 19l1-1M18 6l1-1`,
  moon: "M20 14A8 8 0 1 1 10 4a7 7 0 0 0 10 10z",
  logout: "M10 4H4v16h6M10 12h11l-4-4M21 12l-4 4",
  alert: "M12 3 2 20h20zM12 10v4M12 17v.1",
  check: "m5 12 5 5 9-10",
  empty: "M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5",
  up: "M12 19V5M6 11l6-6 6 6",
  down: "M12 5v14M6 13l6 6 6-6",
} as const;

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }): JSX.Element {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}

export function Brand(): JSX.Element {
  return (
    <span class="brand">
      <svg viewBox="0 0 16 16" aria-hidden="true">
        <path d="M2 14V4l6-3 6 3v10h-4V8H6v6z" />
      </svg>
      framegate
    </span>
  );
}
