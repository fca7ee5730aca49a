// Scenarios for rhea.
import { createHash } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import rhea from "rhea";
import frames from "rhea/lib/frames.js";
import { run, until } from "./rhea_client.mjs";

const MANUAL_CREDIT = { credit_window: 0 };

/** Publishes each key, and expects each subscription, a pair of binding keys and bodies, to get exactly its bodies. */
async function route(test, type, keys, subscriptions) {
  const client = test.connect();
  const source = test.name("logs");
  await client.call("PUT", `/exchanges/${source}`, { type, durable: true, arguments: {} });
  const queues = [];
  for (const [index, [bindings]] of subscriptions.entries()) {
    queues.push(await client.queue(`q${index}`));
    for (const key of bindings) {
      const binding = { source, destination_queue: test.name(`q${index}`), binding_key: key, arguments: {} };
      await client.call("POST", "/bindings", binding);
    }
  }
  for (const key of keys) await (await client.sender(`/exchanges/${source}/${key}`)).send(key);
  for (const [index, [bindings, expected]] of subscriptions.entries()) {
    const count = await client.ready(queues[index]);
    const receiver = await client.receiver(queues[index]);
    test.expect(bindings.join(" "), await receiver.bodies(count), expected);
  }
}

/** Sets a receiver's credit and asks for the broker's state. rhea has no API for `echo`. */
async function echo(link, credit) {
  const { session } = link;
  let reply;
  const handle = link.on_flow;
  link.on_flow = (frame) => {
    reply = frame.performative;
    link.on_flow = handle;
  };
  link.credit = credit;
  session.output(
    frames.flow({
      next_incoming_id: session.incoming.next_transfer_id,
      incoming_window: session.incoming.window,
      next_outgoing_id: session.outgoing.next_transfer_id,
      outgoing_window: session.outgoing.window,
      handle: link.local.handle,
      delivery_count: link.delivery_count,
      link_credit: credit,
      echo: true,
    }),
  );
  return until("the echo", () => reply);
}

await run({
  async hello_world(test) {
    const client = test.connect();
    const queue = await client.queue("hello");
    test.expect("outcome", await (await client.sender(queue)).send("Hello World!"), "accepted");
    test.expect("received", await (await client.receiver(queue)).bodies(1), ["Hello World!"]);
  },

  async work_queues(test) {
    const [first, second] = [test.connect(), test.connect()];
    const queue = await first.queue("tasks", ["a", "b", "c"]);
    const slow = await first.receiver(queue, MANUAL_CREDIT);
    slow.link.add_credit(1);
    test.expect("slow worker", (await slow.take()).message.body, "a");
    const fast = await second.receiver(queue, { credit_window: 1 });
    test.expect("fast worker", await fast.bodies(2), ["b", "c"]);
    first.connection.close();
    test.expect("after the slow worker left", await fast.bodies(1), ["a"]);
  },

  publish_subscribe: (test) =>
    route(test, "fanout", ["a", "b"], [
      [["one"], ["a", "b"]],
      [["two"], ["a", "b"]],
    ]),

  routing: (test) =>
    route(test, "direct", ["info", "warning", "error"], [
      [["error"], ["error"]],
      [["info", "error"], ["info", "error"]],
    ]),

  topics: (test) =>
    route(test, "topic", ["kern.critical", "kern.disk.full", "auth.critical"], [
      [["kern.#"], ["kern.critical", "kern.disk.full"]],
      [["*.critical"], ["kern.critical", "auth.critical"]],
    ]),

  async rpc(test) {
    const [client, server] = [test.connect(), test.connect()];
    const temporary = { dynamic: true, expiry_policy: "link-detach", capabilities: ["temporary-queue"] };
    const replies = await client.receiver(temporary);
    const call = { body: 20, message_id: "call 1", reply_to: replies.link.source.address };
    const requests = await client.queue("rpc", [call]);
    const request = await (await server.receiver(requests)).accept();
    const relay = await server.sender({});
    const answer = { to: request.reply_to, correlation_id: request.message_id, body: request.body + 1 };
    test.expect("outcome", await relay.send(answer), "accepted");
    const reply = await replies.accept();
    test.expect("reply", [reply.body, reply.correlation_id], [21, "call 1"]);
  },

  async plain_queue_name(test) {
    const client = test.connect();
    const receiver = await client.receiver(test.name("examples"));
    test.expect("outcome", await (await client.sender(test.name("examples"))).send("a"), "accepted");
    test.expect("received", await receiver.bodies(1), ["a"]);
  },

  // The count exceeds the credit and the session window that the broker grants at first.
  async pipelined_messages(test) {
    const client = test.connect();
    const queue = await client.queue("q");
    const sender = await client.sender(queue);
    const count = 1500;
    for (let body = 0; body < count; body++) {
      await until("credit", () => sender.link.sendable());
      sender.link.send({ body });
    }
    await until("all outcomes", () => sender.outcomes.size === count);
    test.expect("outcomes", [...new Set(sender.outcomes.values())], ["accepted"]);
    const bodies = await (await client.receiver(queue, { credit_window: 100 })).bodies(count);
    test.expect("in order", bodies.every((body, index) => body === index), true);
  },

  async consumer_outcomes(test) {
    const client = test.connect();
    const dead = await client.queue("dead");
    const deadLetters = { "x-dead-letter-exchange": "", "x-dead-letter-routing-key": test.name("dead") };
    const receiver = await client.receiver(await client.queue("q", ["a"], deadLetters));
    (await receiver.take()).delivery.release();
    (await receiver.take()).delivery.modified({ delivery_failed: true });
    const { message, delivery } = await receiver.take();
    test.expect("requeued twice", [message.body, Boolean(message.first_acquirer)], ["a", false]);
    delivery.reject({ condition: "amqp:internal-error", description: "cannot process" });
    const letter = await (await client.receiver(dead)).accept();
    const deaths = letter.message_annotations["x-opt-deaths"].map(({ reason, count }) => [reason, count]);
    test.expect("rejected", [letter.body, deaths], ["a", [["rejected", 1]]]);
  },

  async drain(test) {
    const client = test.connect();
    const receiver = await client.receiver(await client.queue("q", ["a", "b"]), MANUAL_CREDIT);
    let atDrain;
    receiver.link.on("receiver_drained", () => (atDrain = [receiver.inbox.length, receiver.link.credit]));
    receiver.link.add_credit(5);
    receiver.link.drain_credit();
    test.expect("messages and credit", await until("the drain", () => atDrain), [2, 0]);
  },

  async pause_with_echo(test) {
    const client = test.connect();
    const queue = await client.queue("q", ["a"]);
    const receiver = await client.receiver(queue, MANUAL_CREDIT);
    receiver.link.add_credit(10);
    test.expect("before the pause", await receiver.bodies(1), ["a"]);
    const reply = await echo(receiver.link, 0);
    const delivered = reply.delivery_count - receiver.link.remote.attach.initial_delivery_count;
    test.expect("delivered and credit", [delivered, reply.link_credit], [1, 0]);
    await (await client.sender(queue)).send("b");
    test.expect("ready and received while paused", [await client.ready(queue), receiver.inbox.length], [1, 0]);
    receiver.link.add_credit(1);
    test.expect("after the pause", await receiver.bodies(1), ["b"]);
  },

  async large_message(test) {
    const client = test.connect({ max_frame_size: 8192 });
    const content = createHash("shake128", { outputLength: 1 << 20 }).digest();
    const queue = await client.queue("q", [{ body: rhea.message.data_section(content) }]);
    const message = await (await client.receiver(queue)).accept();
    test.expect("intact", content.equals(message.body.content), true);
  },

  async heartbeats(test) {
    const client = test.connect({ idle_time_out: 1000 });
    const sender = await client.sender(await client.queue("q"));
    // rhea closes the connection after twice its time-out in silence.
    await sleep(3000);
    test.expect("outcome", await sender.send("a"), "accepted");
  },

  async typed_bodies(test) {
    const client = test.connect();
    const map = { text: "grüße", list: [1, -2.5, null], nested: { flag: true } };
    const sections = rhea.message.data_sections([Buffer.from("a"), Buffer.from("b")]);
    const messages = [map, rhea.message.sequence_section([1, "two"]), sections, null].map((body) => ({ body }));
    const receiver = await client.receiver(await client.queue("q", messages));
    const [value, sequence, data, empty] = await receiver.bodies(messages.length);
    test.expect("map", value, map);
    test.expect("sequence", [sequence.typecode, sequence.content], [0x76, [1, "two"]]);
    test.expect("two data sections", data.content.map(String), ["a", "b"]);
    test.expect("null", empty, null);
  },

  async server_capabilities(test) {
    const { connection } = test.connect();
    await until("open", () => connection.is_open());
    test.expect("capabilities", [...connection.offered_capabilities].sort(), ["ANONYMOUS-RELAY", "LINK_PAIR_V1_0"]);
    test.expect("product", connection.properties.product, "RabbitMQ");
  },

  async refused_link(test) {
    const receiver = await test.connect().receiver(`/queues/${test.name("missing")}`);
    test.expect("condition", await receiver.error(), "amqp:not-found");
  },

  async default_vhost_by_name(test) {
    const client = test.connect({ hostname: "vhost:/" });
    test.expect("vhost", (await client.call("GET", await client.queue("q"))).vhost, "/");
  },

  // RabbitMQ drops the socket without a `close` frame, so there is no condition to compare.
  async missing_vhost(test) {
    const client = test.connect({ hostname: "vhost:missing" });
    test.expect("refused", await until("a refusal", () => client.disconnected || Boolean(client.error)), true);
  },

  async wrong_password(test) {
    const client = test.connect({ password: "wrong" });
    const error = await until("a refusal", () => client.error);
    test.expect("condition", error.condition, "amqp:unauthorized-access");
  },
});
