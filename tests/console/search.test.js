// The list of indexes and the query form.

import { after, before, test } from "node:test";
import { click, launch, open, review } from "./browser.js";
import { Nodes } from "./nodes.js";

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
  await page.getByText("color: green").waitFor();
  await page.getByLabel("Query").fill("@size:{big}");
  await click(page, "Search");
  await page.getByText("Unknown field").waitFor();
});
