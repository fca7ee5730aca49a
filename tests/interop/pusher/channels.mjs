// pusher-js with one server library. A later event shows that an earlier one was not delivered.
import assert from "node:assert/strict";
import { until } from "./client.mjs";

const DATA = { text: 'a "quoted" €\n', list: [1, 2.5, null] };

/** `impostor` is the same library as `backend`, with a wrong secret. */
export async function checkChannels({ check, site, backend, impostor }) {
  for (const prefix of ["", "private-", "private-encrypted-", "presence-"]) {
    await check(`an event reaches ${prefix}NAME`, async (connect, name) => {
      const ann = await connect("ann");
      await ann.subscribe(prefix + name);
      await backend.trigger(prefix + name, "shipped", DATA);
      await ann.expect("shipped", DATA);
    });
  }

  await check("an event reaches several channels, but not its sender", async (connect, name) => {
    const [ann, bob, eve] = await Promise.all(["ann", "bob", "eve"].map((user) => connect(user)));
    await Promise.all([ann.subscribe(name), bob.subscribe(name), eve.subscribe(`${name}.b`)]);
    await backend.trigger([name, `${name}.b`], "first", DATA, await ann.socketId());
    await backend.trigger(name, "second", DATA);
    await Promise.all([ann.expect("second", DATA), bob.expect("first", DATA), eve.expect("first", DATA)]);
  });

  await check("a batch arrives in order, without the sender's event", async (connect, channel) => {
    const ann = await connect("ann");
    await ann.subscribe(channel);
    const events = ["a", "b", "c"].map((name) => ({ channel, name, data: DATA }));
    events[1].socket_id = await ann.socketId();
    await backend.batch(events);
    for (const name of ["a", "c"]) await ann.expect(name, DATA);
  });

  await check("a member is present from its first connection to its last", async (connect, name) => {
    const channel = `presence-${name}`;
    const [ann, bob, secondTab] = await Promise.all(["ann", "bob", "bob"].map((user) => connect(user)));
    assert.deepEqual(await ann.subscribe(channel), { ann: { name: "ann" } });
    for (const client of [bob, secondTab]) {
      assert.deepEqual(await client.subscribe(channel), { ann: { name: "ann" }, bob: { name: "bob" } });
    }
    await ann.expect("pusher:member_added", { id: "bob", info: { name: "bob" } });

    const info = () => backend.channel(channel, "user_count,subscription_count");
    assert.deepEqual(await info(), { occupied: true, user_count: 2, subscription_count: 3 });
    const { channels } = await backend.channels(channel, "user_count");
    assert.deepEqual(channels, { [channel]: { user_count: 2 } });
    const { users } = await backend.users(channel);
    assert.deepEqual(users.map((user) => user.id).sort(), ["ann", "bob"]);

    await bob.close();
    await until(async () => (await info()).subscription_count === 2);
    await secondTab.trigger(channel, "client-leaving", DATA);
    await ann.expect("client-leaving", DATA);
    await secondTab.close();
    await ann.expect("pusher:member_removed", { id: "bob", info: { name: "bob" } });
    await ann.close();
    await until(async () => (await info()).occupied === false);
  });

  await check("an event reaches only the signed-in user that it is for", async (connect, name) => {
    const [ann, bob] = await Promise.all([connect(`${name}-ann`), connect(`${name}-bob`)]);
    await Promise.all([ann.signIn(), bob.signIn()]);
    for (const user of ["ann", "bob"]) await backend.sendToUser(`${name}-${user}`, "greeting", { user });
    await Promise.all([ann.expect("greeting", { user: "ann" }), bob.expect("greeting", { user: "bob" })]);
  });

  if (backend.terminate) {
    await check("a terminated user does not reconnect", async (connect, name) => {
      const client = await connect(name);
      await client.signIn();
      await backend.terminate(name);
      await client.reaches("disconnected");
    });
  }

  await check("the library verifies every kind of webhook", async (connect, name) => {
    const [channel, ann] = [`presence-${name}`, await connect("ann")];
    await ann.subscribe(channel);
    const socket_id = await ann.socketId();
    await ann.trigger(channel, "client-typing", DATA);
    await ann.run(({ pusher }, channel) => pusher.unsubscribe(channel), channel);
    const events = [];
    while (events.length < 5) {
      await until(() => site.webhooks.length > 0);
      const { headers, rawHeaders, body } = site.webhooks.shift();
      if (!body.includes(channel)) continue;
      // The PHP library needs this spelling.
      for (const header of ["X-Pusher-Key", "X-Pusher-Signature"]) assert.ok(rawHeaders.includes(header), header);
      assert.equal(await impostor.webhook(headers, body), null);
      events.push(...(await backend.webhook(headers, body)).filter((event) => event.channel === channel));
    }
    assert.deepEqual(events, [
      { name: "channel_occupied", channel },
      { name: "member_added", channel, user_id: "ann" },
      { name: "client_event", channel, user_id: "ann", event: "client-typing", data: JSON.stringify(DATA), socket_id },
      { name: "member_removed", channel, user_id: "ann" },
      { name: "channel_vacated", channel },
    ]);
  });

  await check("a wrong secret neither publishes nor subscribes", async (connect, name) => {
    await assert.rejects(impostor.trigger(name, "forged", DATA), /401/);
    site.backend = impostor;
    await assert.rejects((await connect("eve")).subscribe(`private-${name}`), /AuthError/);
  });
}

/** The checks that do not depend on the server library. */
export async function checkClient({ check, backend }) {
  await check("a client event names its sender, and does not return to it", async (connect, name) => {
    const [channel, ann, bob] = [`presence-${name}`, await connect("ann"), await connect("bob")];
    await bob.subscribe(channel);
    await ann.subscribe(channel);
    await bob.expect("pusher:member_added", { id: "ann", info: { name: "ann" } });
    await bob.run(({ pusher, record }, channel) => {
      pusher.channel(channel).unbind_global().bind("client-typing", record);
    }, channel);
    await ann.trigger(channel, "client-typing", DATA);
    await bob.expect(DATA, { user_id: "ann" });
    await backend.trigger(channel, "later", DATA);
    await ann.expect("later", DATA);
  });

  await check("a client subscribes again after it reconnects", async (connect, name) => {
    const ann = await connect("ann");
    await ann.subscribe(`private-${name}`);
    await ann.close();
    await ann.run(({ pusher }) => pusher.connect());
    assert.equal((await ann.next())[0], "pusher:subscription_succeeded");
    await backend.trigger(`private-${name}`, "shipped", DATA);
    await ann.expect("shipped", DATA);
  });

  await check("a client with an unknown key gives up", async (connect) => {
    await (await connect("ann", { key: "unknown" })).reaches("disconnected");
  });
}
