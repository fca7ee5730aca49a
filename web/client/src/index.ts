// The client's public interface. docs/guides/javascript.md describes it.
export { Client } from "./client.js";
export { FramegateError } from "./error.js";
export type * from "./jobs.js";
export type * from "./types.js";
