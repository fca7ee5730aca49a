// One Server-Sent Events response. It is read with `fetch`, which keeps the token out of the URL.
import { asError, type FramegateError, type Problem } from "./error.js";
import type { Query } from "./http.js";
import { parse } from "./json.js";
import { Link } from "./link.js";
import type { Token } from "./tokens.js";
import type { CloudEvent, PresenceChange } from "./types.js";

export interface Control extends Problem, Partial<PresenceChange> {
  closing?: boolean;
  expiring?: boolean;
  stream?: string;
  lost?: boolean;
  live?: boolean;
  presence?: PresenceChange["change"];
  warnings?: string[];
  topic?: string;
}

export interface Message {
  id?: string;
  event?: CloudEvent;
  /** The event's topic, if it came through a binding and so has a routing key in `framegatetopic`. */
  topic?: string;
  control?: Control;
}

export class Stream extends Link {
  readonly #controller = new AbortController();
  readonly #decoder = new TextDecoder();
  #reader!: ReadableStreamDefaultReader<Uint8Array>;
  /** The complete lines of the latest chunk in reverse order, and the incomplete one after them. */
  #lines: string[] = [];
  #rest = "";
  #id?: string;

  async open(query: Query): Promise<void> {
    const response = await this.#await(this.http.fetch({ path: "sse", query }, this.token, this.#controller.signal));
    this.isAnonymous = !response.headers.get("framegate-stream");
    this.#reader = response.body!.getReader();
  }

  /** Returns the next message, or throws once the stream has ended. */
  async next(): Promise<Message> {
    let id: string | undefined, name: string | undefined, topic: string | undefined;
    let data = "";
    for (;;) {
      if (this.failure) throw this.failure;
      const line = this.#lines.pop();
      if (line === undefined) await this.#read();
      else if (line.startsWith("data:")) data += `${line.slice(5)}\n`;
      else if (line.startsWith("id:")) id = line.slice(3).trim();
      else if (line.startsWith("event:")) name = line.slice(6).trim();
      else if (line.startsWith(": topic ")) topic = JSON.parse(line.slice(8));
      else if (!line && data) {
        if (name !== "framegate") return { id, topic, event: parse(data) };
        const control: Control = parse(data);
        this.http.reportWarnings(control);
        if (control.closing) {
          this.onClosing(control);
          continue;
        }
        if (control.expiring) {
          this.#id = control.stream;
          void this.onExpiring();
        }
        return { id, control };
      }
    }
  }

  async #read(): Promise<void> {
    const { value } = await this.#await(this.#reader.read());
    if (!value) return this.close();
    const lines = this.#decoder.decode(value, { stream: true }).split("\n");
    lines[0] = this.#rest + lines[0];
    this.#rest = lines.pop()!;
    this.#lines = lines.reverse();
  }

  /** Waits for the server. Time that is spent waiting for a handler does not count as silence. */
  async #await<T>(operation: Promise<T>): Promise<T> {
    this.watch();
    try {
      return await operation;
    } catch (cause) {
      this.close(asError(cause));
      throw this.failure;
    } finally {
      this.watch(false);
    }
  }

  protected refresh(token: Token): Promise<unknown> {
    return this.http.fetch(
      { path: "sse/refresh", query: { stream: this.#id }, body: "" },
      token,
      this.#controller.signal,
    );
  }

  protected disconnect(error: FramegateError): void {
    this.#controller.abort(error);
  }
}
