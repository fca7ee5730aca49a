// Formats numbers, sizes, durations and times for display.
import { stringify } from "./json";

export const NONE = "–";

type Maybe = number | null | undefined;

const integer = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const decimal = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const compactFormat = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 2 });
const timeFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const dateFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

export const count = (value: Maybe): string => (value == null ? NONE : integer.format(value));

export const compact = (value: number): string => compactFormat.format(value);

export const plural = (value: number, noun: string): string =>
  `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

export function rate(perSecond: Maybe): string {
  if (perSecond == null) return NONE;
  if (perSecond > 0 && perSecond < 0.05) return "<0.1/s";
  return `${(perSecond < 100 ? decimal : integer).format(perSecond)}/s`;
}

export function bytes(value: Maybe): string {
  if (value == null) return NONE;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = value < 1 ? 0 : Math.floor(Math.log2(value) / 10);
  return `${decimal.format(value / 1024 ** power)} ${units[power]}`;
}

const TIME_UNITS = [
  [86_400_000, "d"],
  [3_600_000, "h"],
  [60_000, "min"],
  [1000, "s"],
  [1, "ms"],
] as const;

/** Formats a duration exactly, such as `1 min 30 s`. */
export function duration(ms: Maybe): string {
  if (ms == null) return NONE;
  const parts = TIME_UNITS.flatMap(([size, unit], index) => {
    const amount = Math.floor((ms % (TIME_UNITS[index - 1]?.[0] ?? Infinity)) / size);
    return amount > 0 ? [`${integer.format(amount)} ${unit}`] : [];
  });
  return parts.join(" ") || "0 ms";
}

/** Formats a measured time with its two largest units, and without milliseconds above a second. */
export function elapsed(ms: Maybe): string {
  if (ms == null || ms < 1000) return duration(ms);
  const largest = TIME_UNITS.findIndex(([size]) => ms >= size);
  return duration(ms - (ms % Math.max(TIME_UNITS[largest + 1]?.[0] ?? 0, 1000)));
}

/** Formats an instant, without the date if it is today. */
export function time(at: Maybe | string): string {
  const date = new Date(at ?? NaN);
  if (Number.isNaN(date.getTime())) return NONE;
  return (date.toDateString() === new Date().toDateString() ? timeFormat : dateFormat).format(date);
}

export const yesNo = (value: boolean): string => (value ? "Yes" : "No");

export const json = (value: unknown): string => stringify(value, "  ");

export const text = (value: unknown): string => (typeof value === "string" ? value : stringify(value));

export const truncate = (value: string, max: number): string =>
  value.length > max ? `${value.slice(0, max - 1)}…` : value;

export const errorText = (error: unknown): string => (error instanceof Error ? error.message : String(error));

/** A proxy reports a client's address without its port, which the API gives as 0. */
export const address = (peer: string | null): string | undefined => peer?.replace(/:0$/, "");
