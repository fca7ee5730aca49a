// A model that streams the response of MODEL_URL, so that a check decides when each piece appears.
import { MockLanguageModelV4 } from "ai/test";

export const model = new MockLanguageModelV4({
  async doStream({ abortSignal }) {
    const response = await fetch(process.env.MODEL_URL, { signal: abortSignal });
    if (!response.ok) throw new Error("the model is unavailable");
    const chunks = new TransformStream({
      start: (output) => output.enqueue({ type: "text-start", id: "1" }),
      transform: (delta, output) => output.enqueue({ type: "text-delta", id: "1", delta }),
      flush(output) {
        output.enqueue({ type: "text-end", id: "1" });
        output.enqueue({ type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } });
      },
    });
    return { stream: response.body.pipeThrough(new TextDecoderStream()).pipeThrough(chunks) };
  },
});
