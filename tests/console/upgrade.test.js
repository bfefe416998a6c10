// The console during a rolling upgrade.

import assert from "node:assert/strict";
import { test } from "node:test";
import { launch, open, rows } from "./browser.js";
import { Nodes, until } from "./nodes.js";

const skip = !process.env.KV_RELEASED_BIN && "KV_RELEASED_BIN is not set";

test("a node of the previous release is shown with its figures and its version", { skip }, async (t) => {
  const shared = "buckets.default = { transactions = false, n = 1, r = 1, w = 1 }";
  const [browser, nodes] = [await launch(), await Nodes.start({ released: [1, 2, 3], shared })];
  t.after(() => nodes.stop());
  // A cluster that new nodes have created refuses the previous release, so this one is upgraded in part.
  nodes.released = [3];
  for (const id of [1, 2]) {
    await nodes.kill(id);
    nodes.run(id);
    await nodes.untilHealthy();
  }
  const linksLost = async () => (await (await fetch(nodes.url("/stats"))).json()).links_lost;
  const lostBefore = await linksLost();
  const page = await open(t, browser, nodes.url("/ui"));
  t.after(() => browser.close());
  await until("node 3 has a request rate", async () => (await rows(page, "Nodes"))[2][6] === "0");
  const [name, state, ...rest] = (await rows(page, "Nodes"))[2];
  assert.deepEqual([name, state, rest.at(-1)], ["Node 3", "up", "0.1.7"]);
  assert.equal(await linksLost(), lostBefore);

  // Some of these hashes are only on node 3.
  for (const key of "abcdefgh") {
    await until("hashes are enabled", async () => (await nodes.redis("HSET", key, ...Array(1000).keys())) === "500");
    assert.equal((await fetch(nodes.url(`/ui/api/elements?bucket=default&key=${key}&type=hash`))).status, 200);
  }
});
