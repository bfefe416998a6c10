// The list of indexes and the query form.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { click, launch, open, review } from "./browser.js";
import { Nodes, until } from "./nodes.js";

let browser, nodes;
before(async () => {
  browser = await launch();
  nodes = await Nodes.start({ shared: "partitions = 16\n[buckets]\ndefault = { transactions = true, shards = 2 }\n" });
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

test("the page lists the indexes, runs a query and shows its errors", async (t) => {
  await nodes.redis("HSET", "apple", "color", "red");
  await nodes.redis("HSET", "lime", "color", "green");
  await nodes.redis("FT.CREATE", "fruit", "SCHEMA", "color", "TAG");
  const page = await open(t, browser, nodes.url("/ui/#search"));
  await page.getByRole("link", { name: "fruit" }).click();
  await page.getByText("2 documents").waitFor();
  await review(page, "search");
  await page.getByLabel("Query").fill("@color:{green}");
  await click(page, "Search");
  await page.getByText("1 document").waitFor();
  assert.deepEqual(await page.locator(".pairs > *").allTextContents(), ["color", "green"]);
  await page.getByRole("link", { name: "lime" }).click();
  await page.getByRole("heading", { name: "lime" }).waitFor();
  await page.goBack();
  await page.getByText("1 document").waitFor();
  assert.equal(await page.getByLabel("Query").inputValue(), "@color:{green}");
  await page.getByLabel("Query").fill("@size:{big}");
  await click(page, "Search");
  await page.getByText("Unknown field").waitFor();
});

test("a result says how many of its fields are left out", async (t) => {
  await nodes.redis("HSET", "wide:1", ...Array.from({ length: 17 }, (_, i) => [`field${i}`, `${i}`]).flat());
  await nodes.redis("FT.CREATE", "wide", "PREFIX", "1", "wide:", "SCHEMA", "field0", "TAG");
  await until("the index is built", async () => (await nodes.redis("FT.SEARCH", "wide", "*")).includes("wide:1"));
  const page = await open(t, browser, nodes.url("/ui/#search?bucket=default&index=wide"));
  await page.getByText("5 more fields").waitFor();
  assert.equal(await page.locator(".pairs dt").count(), 12);
  await review(page, "search-fields");
});
