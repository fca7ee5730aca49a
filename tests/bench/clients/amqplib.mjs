#!/usr/bin/env node
// Usage: client AMQP_URL SECONDS. Runs the workload of lapin.rs with amqplib.
import amqp from "amqplib";

const QUEUE = "bench-amqplib";
const WINDOW = 1000;
const PREFETCH = 1000;
// A body starts with its sequence number. The byte at this offset is 1 in the last message.
const LAST_FLAG = 8;

/**
 * Resolves when the last message is confirmed. The window also bounds amqplib's write buffer.
 * @param {import("amqplib").ConfirmChannel} channel
 * @param {number} deadline
 * @returns {Promise<void>}
 */
function publish(channel, deadline) {
  return new Promise((resolve, reject) => {
    let sent = 0;
    let confirmed = 0;
    let isLast = false;
    /** @param {Error | null} error */
    const onConfirm = (error) => {
      if (error) return reject(error);
      confirmed += 1;
      if (isLast && confirmed === sent) resolve();
      else fillWindow();
    };
    const fillWindow = () => {
      while (!isLast && sent - confirmed < WINDOW) {
        isLast = performance.now() >= deadline;
        const body = Buffer.allocUnsafe(256).fill("x");
        body.writeDoubleBE(sent++);
        body[LAST_FLAG] = Number(isLast);
        channel.sendToQueue(QUEUE, body, { persistent: true }, onConfirm);
      }
    };
    fillWindow();
  });
}

/**
 * Resolves to the number of messages.
 * @param {import("amqplib").Channel} channel
 * @returns {Promise<number>}
 */
function consume(channel) {
  return new Promise((resolve, reject) => {
    let count = 0;
    /** @param {import("amqplib").ConsumeMessage | null} message */
    const onMessage = (message) => {
      if (message?.content.readDoubleBE() !== count) {
        return reject(new Error(`message ${count} is missing, duplicated or out of order`));
      }
      channel.ack(message);
      count += 1;
      if (message.content[LAST_FLAG] === 1) resolve(count);
    };
    channel.consume(QUEUE, onMessage).catch(reject);
  });
}

const [url, seconds] = process.argv.slice(2);
if (!(Number(seconds) > 0)) throw new Error("usage: client AMQP_URL SECONDS");
const publishing = await amqp.connect(url);
const consuming = await amqp.connect(url);
const publisher = await publishing.createConfirmChannel();
const receiver = await consuming.createChannel();
await receiver.deleteQueue(QUEUE);
await receiver.assertQueue(QUEUE, { durable: true });
await receiver.prefetch(PREFETCH);

const started = performance.now();
const [count] = await Promise.all([consume(receiver), publish(publisher, started + Number(seconds) * 1000)]);
console.log(JSON.stringify({ count, seconds: (performance.now() - started) / 1000 }));

await receiver.deleteQueue(QUEUE);
await publishing.close();
await consuming.close();
