// Uses the package's types as an application would. It is only type-checked.
import { Client, type CloudEvent, FramegateError, type State, type Subscription } from "framegate-client";

interface Chat {
  text: string;
}

export const seen: (string | number | boolean | undefined)[] = [];
const client = new Client({
  url: "http://127.0.0.1:8080",
  token: async ({ topics, queues }) => [...topics, ...queues].join(),
  onState: (state: State, error) => seen.push(state, error?.code),
  onError: (error) => seen.push(error instanceof FramegateError, error.status, error.reason),
  onWarning: (message) => seen.push(message),
});

const room: Subscription = client.subscribe<Chat>(
  "rooms.*",
  ({ data, framegateuser }) => seen.push(data?.text, framegateuser),
  {
    from: "last_per_topic",
    filter: { any: [{ exact: { type: "chat" } }, { sql: "TRUE" }] },
    onPresence: ({ change, users }) => seen.push(change, users[0]?.name, typeof users[0]?.info?.avatar),
  },
);
await room.ready;
client.subscribe("answers.1", (event) => seen.push(event.framegatetime, event.framegateoffset), {
  end: ["done", "error"],
  onEnd: () => seen.push("ended"),
});
await client.publish("rooms.a", null, { ephemeral: true });

client.consume<Chat>({ queue: "work" }, async (event, delivery) => {
  await client.reply(event, event.data?.text);
  await delivery.nack({ delay: 10 });
});
client.consume({ queue: "jobs" }, ({ jobid }, delivery) =>
  delivery.ack({ result: jobid?.length }).catch((error: unknown) => delivery.nack({ error })),
);
const reply: CloudEvent<number> = await client.request<number>({ queue: "work" }, { text: "hello" }, { timeout: 1000 });
seen.push(reply.data, room.cursor, (await client.publish("rooms.a", new Uint8Array(1))).duplicate);
seen.push((await client.history<Chat>("rooms.a", { limit: 1 })).events[0]?.data?.text);
const { events } = await client.history("rooms.a", { from: "latest", filter: { exact: { type: "chat" } } });
await client.history("rooms.a", { from: "latest", before: events[0]?.framegateoffset });
seen.push((await client.presence("rooms.a")).users?.[0]?.connections);
const { id } = await client.jobs.add("jobs", { text: "hello" }, { runAt: new Date(), idempotencyKey: "k" });
seen.push((await client.jobs.get<Chat>(id)).data?.text, await client.jobs.wait<number>(id, { timeout: 1000 }));
seen.push((await client.schedules.set("daily", { queue: "jobs", cron: "@daily", job: { data: 1 } })).nextRunAt);

// @ts-expect-error A schedule needs `cron` or `every`.
await client.schedules.set("daily", { queue: "jobs" });
// @ts-expect-error There is no such transport.
new Client({ transport: "polling" });
// @ts-expect-error The data has no such member.
client.subscribe<Chat>("rooms.a", ({ data }) => data?.title);
// @ts-expect-error A topic is consumed through a group.
client.consume({ topic: "rooms.a" }, () => {});
