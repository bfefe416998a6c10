// A generated cluster of 100 nodes and 4,096 partitions. A real node serves the page, and the test serves its JSON.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { click, launch, open, review, rows } from "./browser.js";
import { Nodes, until } from "./nodes.js";

const [NODES, PARTITIONS, ZONES] = [100, 4096, 5];
const DOWN = [7, 23, 24, 61, 88];
/** The longest that the page may take to show the effect of an input. */
const RESPONSE_MS_MAX = 500;

let browser, nodes;
before(async () => {
  [browser, nodes] = [await launch(), await Nodes.start()];
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

/** Scales up a real node's responses, so that their shape cannot drift from the server's. */
async function generate() {
  const real = async (path) => (await fetch(nodes.url(`/ui/api/${path}`))).json();
  const [session, cluster, samples] = await Promise.all(["session", "cluster", "nodes"].map(real));
  let seed = 1;
  const random = (below) => {
    seed = (seed * 48271) % 2147483647;
    return seed % below;
  };
  const owners = Array.from({ length: PARTITIONS }, () => {
    const [zone, step] = [random(ZONES), 1 + random(ZONES - 1)];
    return [0, 1, 2].map((position) => ((zone + position * step) % ZONES) + ZONES * random(NODES / ZONES));
  });
  const slices = owners.map(([a, b, c], i) => `${a},${b},${c}${i % 97 ? "" : `>${a},${b},${(c + ZONES) % NODES}@0.9`}`);
  const members = Array.from({ length: NODES }, (_, i) => ({
    ...cluster.members[0],
    node: i + 1,
    store: `${i}`.padStart(32, "0"),
    address: `kv-${i + 1}.storage.example:8000`,
    zone: `zone-${"abcde"[i % ZONES]}`,
    partitions: owners.filter((primaries) => primaries.includes(i)).length,
    up: !DOWN.includes(i + 1),
  }));
  const problems = DOWN.map((node) => ({
    severity: "warning",
    summary: `Node ${node} is down.`,
    details: ["Start it. If it is permanently lost:"],
    commands: [`kv-cli cluster remove ${node}`],
  }));
  const phases = { to_do: 60, pending: 43, switched: 0, draining: 0, done: 20 };
  const change = { number: 9, direction: "forward", descriptions: ["node 100 joins"], phases };
  const counters = members
    .filter(({ up }) => up)
    .map(({ node, store }) => {
      const sample = structuredClone(samples.nodes[0]);
      Object.assign(sample.status, { node, store, disk_bytes: 2 ** 36 + random(2 ** 30), hints: [[7, 0]] });
      return sample;
    });
  const tick = () => {
    for (const { status, traffic } of counters) {
      for (const bucket of [4, 5, 6, 8]) traffic.reads[bucket] += random(9000 >> (bucket - 4));
      for (const bucket of [8, 9, 11]) traffic.writes[bucket] += random(2000 >> (bucket - 8));
      status.hints[0][1] += random(100);
    }
    return { ...samples, nodes: counters };
  };
  const replicas = [...owners[2000], ...[...members.keys()].filter((i) => !owners[2000].includes(i))].map(
    (i, position) => {
      const held = position < 3 || position === 50 ? { context: `a:${position % 2}`, siblings: [{ bytes: 9 }] } : null;
      return { node: i + 1, role: position < 3 ? "owner" : "fallback", holds: { Ok: held }, hints: [] };
    },
  );
  return {
    session: () => ({ ...session, epoch: "0.9", unreachable: DOWN }),
    cluster: () => ({ ...cluster, partitions: PARTITIONS, members, problems, change }),
    nodes: tick,
    history: () => [],
    ring: () => ({ epoch: "0.9", members, slices }),
    locate: () => ({ token: "7d00000000000000", partition: 2000, replicas }),
  };
}

test("100 nodes and 4,096 partitions stay readable and responsive", async (t) => {
  const responses = await generate();
  const page = await open(t, browser, nodes.url("/ui/"), (page) => {
    return page.route("**/ui/api/*", (route) => {
      return route.fulfill({ json: responses[new URL(route.request().url()).pathname.split("/").pop()]() });
    });
  });
  await until("the nodes have rates", async () => /\d/.test((await rows(page, "Nodes")).at(-1)[6]));
  const names = (await rows(page, "Nodes")).map(([name]) => name);
  assert.deepEqual([names.length, names.slice(0, 5)], [NODES, DOWN.map((node) => `Node ${node}`)]);
  assert.equal(await page.locator(".problem").count(), 3);
  await review(page, "large-overview");

  const times = [];
  /** Dispatches an event, and measures the time until the next frame has been drawn. */
  const time = async (locator, type, value) => {
    const dispatch = async (element, [type, value]) => {
      const started = performance.now();
      if (type === "change") element.value = value;
      element.dispatchEvent(new (type === "click" ? MouseEvent : KeyboardEvent)(type, { bubbles: true, key: value }));
      await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
      return Math.round(performance.now() - started);
    };
    times.push(await locator.evaluate(dispatch, [type, value]));
  };
  await time(page.getByRole("button", { name: "Show all 5 problems" }), "click");
  assert.equal(await page.locator(".problem").count(), 5);
  await click(page, "Show fewer problems");

  await page.getByRole("link", { name: "Ring" }).click();
  await page.getByRole("button", { name: /^Node 100/ }).waitFor();
  assert.equal(await page.getByLabel("Order by").inputValue(), "color");
  await review(page, "large-ring");
  await time(page.getByRole("button", { name: /^Node 42/ }), "click");
  await time(page.getByLabel("Order by"), "change", "token");
  await time(page.locator("canvas"), "keydown", "ArrowRight");
  await page.getByRole("heading", { name: "Partition 0" }).waitFor();
  await time(page.getByLabel("Order by"), "change", "color");
  await time(page.getByLabel("Color by"), "change", "health");
  await review(page, "large-health");
  await time(page.getByLabel("Color by"), "change", "zone");
  await page.getByLabel("Key", { exact: true }).fill("key");
  await page.getByText("93 more fallbacks reported no copy.").waitFor();
  await page.getByText("The primaries have different versions").waitFor();
  await review(page, "large-key");
  t.diagnostic(`responses took ${times.join(", ")} ms`);
  assert.ok(Math.max(...times) < RESPONSE_MS_MAX);
});
