// The overview and the ring, while nodes fail and join.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { launch, open, review, rows, screenshot } from "./browser.js";
import { Nodes, until } from "./nodes.js";

let browser, nodes;
before(async () => {
  const own = "[transfer]\nbytes_per_s_max = 400_000";
  const shared = "buckets.default = { transactions = false }";
  [browser, nodes] = [await launch(), await Nodes.start({ zones: ["east", "west", "north"], shared, own })];
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

async function stateOf(page, id) {
  return (await rows(page, "Nodes")).find(([name]) => name === `Node ${id}`)?.[1];
}

function legend(page, label) {
  return page.locator("dl div", { hasText: label }).locator("dd").innerText();
}

async function clientRequests() {
  const samples = (await (await fetch(nodes.url("/ui/api/nodes"))).json()).nodes;
  return samples.flatMap(({ traffic }) => [...traffic.reads, ...traffic.writes]).reduce((a, b) => a + b);
}

test("an open page costs its node less than 1% of a core", async (t) => {
  // Each period has every kind of poll. The quietest one has the least of the node's own background work.
  const load = async () => {
    const loads = [];
    while (loads.length < 3) {
      const [cpu, started] = [nodes.cpuSeconds(1), performance.now()];
      await sleep(6000);
      loads.push(((nodes.cpuSeconds(1) - cpu) * 1000) / (performance.now() - started));
    }
    return Math.min(...loads);
  };
  const page = await open(t, browser, nodes.url("/ui"));
  await page.getByText("No problems.").waitFor();
  const withPage = await load();
  await page.close();
  const idle = await load();
  t.diagnostic(`${(100 * withPage).toFixed(2)}% of a core with the page, ${(100 * idle).toFixed(2)}% without`);
  assert.ok(withPage - idle < 0.01);
});

test("the overview shows the age of the last backup", async (t) => {
  const page = await open(t, browser, nodes.url("/ui"));
  await page.getByText("no backup").waitFor();
  await nodes.cli("backup", "monday");
  await page.getByText(/last backup \d+s ago/).waitFor();
});

test("the charts show the requests of all nodes, and count a forwarded one once", async (t) => {
  const page = await open(t, browser, nodes.url("/ui", 2));
  const before = await clientRequests();
  for (let key = 0; key < 30; key++) await nodes.redis("SET", `key${key}`, "value");
  assert.equal((await clientRequests()) - before, 30);
  await until("the charts show writes", async () => {
    await nodes.redis("-r", "20", "SET", "key", "value");
    return Number.parseFloat(await legend(page, /^writes/)) > 0 && /s$/.test(await legend(page, "write p99"));
  });
  assert.match(await legend(page, "on live nodes"), /iB$/);
  await review(page, "overview");
});

test("a killed node is marked down within 3 s, with a command, errors and a repair", async (t) => {
  const page = await open(t, browser, nodes.url("/ui"));
  await until("node 3 is up", async () => (await stateOf(page, 3)) === "up");
  const killed = performance.now();
  await nodes.kill(3);
  await until("node 3 is down", async () => (await stateOf(page, 3)) === "down");
  const took = performance.now() - killed;
  t.diagnostic(`marked down after ${Math.round(took)} ms`);
  assert.ok(took < 3000);
  assert.equal((await rows(page, "Nodes"))[0][0], "Node 3");
  const command = await page.locator(".problem", { hasText: "Node 3" }).locator("code").innerText();
  assert.match(await nodes.cli(...command.split(" ").slice(1)), /down/, command);
  await until("the charts show errors", async () => {
    await nodes.cli("write", "all", "value", "3").catch(() => {});
    return Number.parseFloat(await legend(page, "failed requests")) > 0;
  });
  await review(page, "overview-down");

  await nodes.cli("write", "missed", "value");
  await page.getByRole("link", { name: "Ring" }).click();
  await page.getByLabel("Color by").selectOption("health");
  await page.getByRole("button", { name: "Down 256" }).waitFor();
  await page.getByLabel("Key", { exact: true }).fill("missed");
  await page.getByText("unreachable").waitFor();
  await review(page, "ring-down");
  nodes.run(3);
  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByText("No problems.").waitFor();
});

test("the page follows a fourth node's join to its end", async (t) => {
  // At the transfer rate limit, this data makes the rebalance last for many polls.
  await nodes.redis("MSET", ...Array.from({ length: 500 }, (_, i) => [`moved${i}`, "x".repeat(2000)]).flat());
  const page = await open(t, browser, nodes.url("/ui"));
  nodes.run(4);
  const problem = page.locator(".problem", { hasText: "Node 4 has no partitions" });
  await nodes.cli(...(await problem.locator("code").innerText()).split(" ").slice(1));
  await page.getByText("One action is staged").waitFor();
  await page.getByRole("link", { name: "Ring" }).click();
  await page.getByRole("button", { name: "Node 4 0" }).waitFor();
  await nodes.cli("cluster", "commit", "--yes");
  await page.getByText("Rebalance 1: node 4 joins").waitFor();
  await page.getByText(/^\d+ moving$/).waitFor();
  await page.getByText(/^[1-9]\d* of 192 partitions moved/).waitFor();
  await screenshot(page, "ring-joining");
  await page.getByRole("region", { name: "Rebalance" }).waitFor({ state: "detached", timeout: 120_000 });
  await page.getByRole("button", { name: "Node 4 192" }).waitFor();
  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByText("No problems.").waitFor();
  assert.deepEqual(
    (await rows(page, "Nodes")).map((row) => [row[2], row[5]]),
    Array(4).fill(["primary", "192"]),
  );
});

test("a typed key shows the partition, primaries, fallbacks and versions of kv-cli locate", async (t) => {
  await nodes.cli("write", "cart", "pears", "3");
  const located = JSON.parse(await nodes.cli("locate", "cart", "--json"));
  const page = await open(t, browser, nodes.url("/ui#ring"));
  await page.getByRole("button", { name: /^Node 1/ }).waitFor();
  const picture = () => page.locator("canvas").evaluate((canvas) => canvas.toDataURL());
  const plain = await picture();
  await page.getByLabel("Key", { exact: true }).pressSequentially("cart");
  await page.getByText(`Partition ${located.partition} token ${located.token}`).waitFor();
  const expected = located.replicas.map(({ node, owner, holds }) => {
    return [
      `Node ${node}`,
      ...(owner ? ["primary", `version A 5\u00a0B${holds.Ok.context}`] : ["fallback", "no copy"]),
    ];
  });
  assert.deepEqual(await rows(page, "Replicas"), expected);
  assert.notEqual(await picture(), plain);
  await review(page, "ring");

  await page.locator("canvas").press("ArrowRight");
  await page.getByRole("heading", { name: `Partition ${(located.partition + 1) % 256}`, exact: true }).waitFor();
  await page.getByLabel("Color by").selectOption("zone");
  assert.deepEqual(await page.locator(".legend span").allInnerTexts(), ["default", "east", "north", "west"]);
});

test("the page says that its data is stale while its own node hangs or is dead", async (t) => {
  const page = await open(t, browser, nodes.url("/ui"));
  const stale = page.getByRole("alert").filter({ hasText: "This data is stale" });
  await page.getByText("No problems.").waitFor();
  nodes.signal(1, "SIGSTOP");
  await stale.waitFor();
  nodes.signal(1, "SIGCONT");
  await stale.waitFor({ state: "hidden" });
  await nodes.kill(1);
  await stale.waitFor();
  assert.equal(await page.getByText("No problems.").count(), 0);
  await screenshot(page, "stale");
  nodes.run(1);
  await stale.waitFor({ state: "hidden" });
});

test("the overview shows a transactional bucket and its missing voter", async (t) => {
  const own = await Nodes.start();
  t.after(() => own.stop());
  await own.cli("bucket", "set", "jobs", "transactions=true");
  const page = await open(t, browser, own.url("/ui"));
  await page.getByRole("cell", { name: "3 of 3" }).waitFor();
  assert.match((await rows(page, "Transactional buckets"))[0].join(" "), /^jobs Node \d/);
  await own.cli("bucket", "set", "users", "transactions=true", "shards=4");
  await page.getByRole("cell", { name: "4 of 4 shards" }).waitFor();
  await page.locator("summary", { hasText: "Shards" }).click();
  assert.match((await rows(page, "Shards"))[3].join(" "), /^users 3 12288–16383 Node \d/);
  await own.kill(3);
  await page.getByRole("button", { name: /^Show all/ }).click();
  await page.getByText("Transactional bucket jobs has only 2 of 3 voters.").waitFor();
  await page.close();
});
