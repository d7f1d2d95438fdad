// JavaScript's clients of OpenAI's API, against the model `smol` of the node in OPENAI_BASE_URL.
// sdk/python/tests/test_llama.py starts that node, and runs this file.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { test } from "node:test";
import { createOpenAI } from "@ai-sdk/openai";
import { generateText, streamText } from "ai";
import OpenAI from "openai";
import { launch } from "./browser.js";

const { OPENAI_BASE_URL: baseURL, OPENAI_API_KEY: apiKey } = process.env;
const [model, prompt] = ["smol", "What is the capital of France?"];
const chat = { model, messages: [{ role: "user", content: prompt }], max_tokens: 16, temperature: 0 };

test("the official package", async () => {
  const client = new OpenAI();
  assert.equal((await client.models.retrieve(model)).id, model);
  assert.match(await client.chat.completions.stream(chat).finalContent(), /Paris/);
  const response = await client.responses.create({ model, input: prompt, max_output_tokens: 16, temperature: 0 });
  assert.match(response.output_text, /Paris/);
});

test("the AI SDK's default call", async () => {
  const provider = createOpenAI({ baseURL, apiKey });
  const call = { model: provider(model), prompt, maxOutputTokens: 16, temperature: 0 };
  assert.match((await generateText(call)).text, /Paris/);
  // The events of llama.cpp's /v1/responses lack fields that this client needs, also without a node between them.
  assert.match(await streamText({ ...call, model: provider.chat(model) }).text, /Paris/);
});

test("the official package on a page of another origin", async (story) => {
  const site = createServer(async ({ url }, response) => {
    const isScript = /\.m?js$/.test(url);
    response.setHeader("content-type", isScript ? "text/javascript" : "text/html");
    response.end(isScript ? await readFile(new URL(`node_modules/openai${url}`, import.meta.url)) : "");
  });
  await once(site.listen(0, "127.0.0.1"), "listening");
  const browser = await launch();
  story.after(() => browser.close().then(() => site.close()));
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${site.address().port}/`);
  const ask = async ([options, chat]) => {
    const { OpenAI } = await import("/index.mjs");
    const { data, response } = await new OpenAI(options).chat.completions.create(chat).withResponse();
    return [data.choices[0].message.content, response.headers.get("x-ciro-job")];
  };
  const [text, job] = await page.evaluate(ask, [{ baseURL, apiKey, dangerouslyAllowBrowser: true }, chat]);
  assert.match(text, /Paris/);
  assert.ok(job);
});
