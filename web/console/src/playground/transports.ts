// Subscriptions over Server-Sent Events and WebSocket.
import { createParser } from "eventsource-parser";
import { ApiError, send, urlOf } from "../api/client";
import { authorization, base64, vhost } from "../api/session";
import { parse } from "../lib/json";
import { queryString } from "../lib/router";
import { type CloudEvent, FatalError, type Transport } from "./feed";

const LOST = "The server no longer has some of the events.";

/** A control message of either transport. */
interface Notice {
  op?: string;
  code?: string;
  error?: string;
  detail?: string;
  retryable?: boolean;
  lost?: boolean;
  sub?: string;
  seq?: number;
  cursor?: string;
  event?: CloudEvent;
}

/** Reads the stream with `fetch`, because `EventSource` cannot send an `Authorization` header. */
export const sse: Transport = async (feed, { topics, from }, cursors, signal) => {
  const params = { topic: topics, lastEventId: cursors.get("stream") ?? from };
  const response = await send("GET", "v1/sse", { params, signal }).catch((error: unknown) => {
    throw error instanceof ApiError && error.status < 429 ? new FatalError(error.message) : error;
  });
  feed.onLive();
  const parser = createParser({
    onEvent({ id, event, data }) {
      if (id) cursors.set("stream", id);
      if (event !== "framegate") return feed.onEvent(parse(data), id);
      const notice: Notice = parse(data);
      if (notice.retryable === false) throw new FatalError(notice.detail ?? notice.error);
      if (notice.error) feed.onNote(notice.detail ?? notice.error);
      if (notice.lost) feed.onGap(LOST);
      if (id) feed.onLive(id);
    },
  });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
    if (!signal.aborted) parser.feed(chunk.value);
  }
};

function subprotocols(): string[] {
  const header = authorization();
  // A subprotocol must be an HTTP token, so the header travels as unpadded base64url.
  const encoded = header && base64(header).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  return encoded ? ["framegate.v1.json", `authorization.${encoded}`] : ["framegate.v1.json"];
}

/** Returns whether a topic matches a pattern, in which `*` stands for one word and `#` for any number. */
function matches(pattern: string, topic: string): boolean {
  const words = topic.split(".");
  // The numbers of words that the pattern so far can stand for.
  let reached = [0];
  for (const part of pattern.split(".")) {
    const [least = Infinity] = reached;
    reached =
      part === "#"
        ? Array.from({ length: words.length + 1 }, (_, count) => count).filter((count) => count >= least)
        : reached.filter((at) => at < words.length && (part === "*" || part === words[at])).map((at) => at + 1);
  }
  return reached.includes(words.length);
}

export const webSocket: Transport = (feed, { topics, from }, cursors, signal) =>
  new Promise((resolve, reject) => {
    const url = urlOf(`v1/ws${queryString({ vhost: vhost() })}`).replace(/^http/, "ws");
    const socket = new WebSocket(url, subprotocols());
    const close = () => socket.close(1000);
    signal.addEventListener("abort", close);
    const lastSeq = new Map<string, number>();
    // Each pattern is a subscription of its own, so overlapping ones deliver an event several times.
    const isFirstCopy = (sub: string, { framegatetopic: topic }: CloudEvent) =>
      topic === undefined || !topics.slice(0, Number(sub)).some((earlier) => matches(earlier, topic));

    socket.onopen = () =>
      topics.forEach((topic, id) => {
        const sub = String(id);
        socket.send(JSON.stringify({ op: "subscribe", id, sub, topic, from: cursors.get(sub) ?? from }));
      });
    socket.onmessage = ({ data }) => {
      const { op, sub = "", seq, cursor, event, lost, code, detail, retryable }: Notice = parse(data);
      if (cursor) cursors.set(sub, cursor);
      if (lost || code === "lost") feed.onGap(LOST);
      if (op === "event" && seq !== undefined) {
        const missing = seq - (lastSeq.get(sub) ?? seq) - 1;
        if (missing > 0) feed.onGap(`The server skipped ${missing} of the deliveries.`);
        lastSeq.set(sub, seq);
        if (isFirstCopy(sub, event ?? {})) feed.onEvent(event ?? {}, cursor);
      } else if (op === "ok") {
        feed.onLive(cursor);
      } else if (op === "error") {
        if (!retryable) reject(new FatalError(detail ?? code));
        close();
      } else if (op === "notice" && code !== "lost") {
        feed.onNote(`Server notice: ${code}`);
      }
    };
    socket.onclose = ({ code, reason }) => {
      signal.removeEventListener("abort", close);
      if (code >= 4400 && code < 4408) reject(new FatalError(`Closed with code ${code}. ${reason}`));
      else resolve();
    };
  });
