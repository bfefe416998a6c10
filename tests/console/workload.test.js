// The workload, the pages of nodes, the bucket list, zones and the charts' history.

import assert from "node:assert/strict";
import { connect } from "node:net";
import { after, before, test } from "node:test";
import { click, launch, open, review, rows, screenshot } from "./browser.js";
import { Nodes, until } from "./nodes.js";

/** A client's name cannot have spaces. */
const MARKUP = "<img/src=x/onerror=alert(1)>";

let browser, nodes;
before(async () => {
  const shared = `partitions = 16
    [buckets]
    default = { transactions = false }
    carts = { collections = "merge" }
    jobs = { transactions = true }`;
  [browser, nodes] = [await launch(), await Nodes.start({ zones: ["east", "west", "north"], shared })];
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

function client(t, id, name) {
  const [host, port] = nodes.resp[id - 1].split(":");
  const socket = connect({ host, port }).resume();
  socket.write(`CLIENT SETNAME ${name}\r\n`);
  t.after(() => socket.destroy());
  return socket;
}

test("a hot key, a slow command and leaked connections on different nodes are named within 5 s", async (t) => {
  const page = await open(t, browser, nodes.url("/ui/#keys"));
  await nodes.redis("SET", `hot${MARKUP}`, "value of the hot key");
  const planted = performance.now();
  const timer = setInterval(() => reader.write(`${`GET hot${MARKUP}\r\n`.repeat(10)}TTL cold\r\n`), 50);
  t.after(() => clearInterval(timer));
  const reader = client(t, 1, "storefront");
  client(t, 2, "reports").write('EVAL "for i = 1, 3000000 do end" 1 report\r\n');
  for (let i = 0; i < 50; i++) client(t, 3, `leak${MARKUP}`);

  await page.getByRole("link", { name: "Workload" }).click();
  const first = async (name, columns) => (await rows(page, name))[0].filter((_, i) => columns.includes(i));
  await until("all three are named", async () => {
    assert.deepEqual(await first("Hottest keys", [0, 1, 2]), [`hot${MARKUP}`, "default", "Node 1"]);
    assert.deepEqual(await first("Busiest commands", [0, 1]), ["GET", "Redis"]);
    assert.deepEqual(await first("Clients", [0, 4, 6]), [`leak${MARKUP}`, "Node 3", "50"]);
    assert.match((await rows(page, "Slowest requests")).join("\n"), /^EVAL,report,reports,[\d.:]+,Node 2,/m);
    return true;
  });
  const took = performance.now() - planted;
  t.diagnostic(`named after ${Math.round(took)} ms`);
  assert.ok(took < 5000);
  assert.equal(await page.locator("main img").count(), 0);
  await click(page, "Pause");
  const paused = await rows(page, "Slowest requests");
  await review(page, "workload");
  assert.deepEqual(await rows(page, "Slowest requests"), paused);
  await page
    .getByRole("link", { name: `hot${MARKUP}` })
    .first()
    .click();
  await page.getByText("value of the hot key").waitFor();

  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByRole("link", { name: "Node 3" }).first().click();
  await page
    .getByRole("cell", { name: `leak${MARKUP}` })
    .first()
    .waitFor();
  await page.getByText("north", { exact: true }).waitFor();
  assert.equal(await page.getByText("storefront").count(), 0);
  await review(page, "node");
});

test("a slow script is named by its digest and its first lines", async (t) => {
  const digest = await nodes.redis("SCRIPT", "LOAD", "-- Builds the monthly report.\nfor i = 1, 3000000 do end");
  await nodes.redis("EVALSHA", digest, "0");
  const page = await open(t, browser, nodes.url("/ui/#workload", 2));
  const row = page.getByRole("region", { name: "Slowest requests" }).getByRole("row").filter({ hasText: digest });
  assert.match(await row.textContent(), /^EVALSHA[0-9a-f]{40}-- Builds the monthly report\./);
  await review(page, "workload-script");
});

test("buckets are listed with their kind, key count and size", async (t) => {
  for (const [bucket, keys] of Object.entries({ [MARKUP]: 1, carts: 2, jobs: 3 })) {
    for (let key = 0; key < keys; key++) await nodes.cli("write", "--bucket", bucket, `${key}`, "x".repeat(10_240));
  }
  await until("the keys are counted", async () => {
    const { buckets } = await (await fetch(nodes.url("/ui/api/keyspace"))).json();
    return buckets.filter(({ name }) => name !== "default").reduce((total, { keys }) => total + keys, 0) === 6;
  });
  const page = await open(t, browser, nodes.url("/ui/#buckets"));
  await page.getByRole("region", { name: "Buckets" }).waitFor();
  const shown = (await rows(page, "Buckets")).filter(([name]) => name !== "default");
  assert.deepEqual(
    shown.map(([name, , kind, , , keys]) => `${name} ${kind} ${keys}`),
    ["jobs transactional 3", "carts merging 2", `${MARKUP} ordinary 1`],
  );
  assert.match(shown[0][7], /^30\.\d\sKiB$/);
  await review(page, "buckets");
  await page.getByRole("link", { name: MARKUP }).click();
  await page.getByText("1 key", { exact: true }).waitFor();
});

test("the overview opens with 15 minutes of history, and shows the links between zones", async (t) => {
  // The node has not run for that long, so its first frame is the template for the others.
  const [recorded] = await (await fetch(nodes.url("/ui/api/history"))).json();
  const history = Array.from({ length: 90 }, (_, i) => {
    recorded.nodes[0].start = -1;
    recorded.nodes[0].traffic.reads[5] += 12_000 + 50 * i;
    return structuredClone({ ...recorded, age_ms: 895_000 - 10_000 * i });
  });
  const zones = [
    { from: "east", to: "west", round_trip_us: 80_400, lag_ms: 41 },
    { from: "east", to: MARKUP, round_trip_us: null, lag_ms: 12_300 },
  ];
  const page = await open(t, browser, nodes.url("/ui/"), async (page) => {
    await page.route("**/api/history", (route) => route.fulfill({ json: history }));
    await page.route("**/api/zones", (route) => route.fulfill({ json: zones }));
  });
  const chart = page.getByRole("figure").filter({ hasText: "Requests per second" });
  await chart.getByText("15m ago").waitFor();
  await chart.getByText("2,000").waitFor();
  await page.getByRole("region", { name: "Zones" }).waitFor();
  assert.deepEqual((await rows(page, "Zones")).map(String), [
    "east,west,80.4 ms,41 ms",
    `east,${MARKUP},unreachable,12.3 s`,
  ]);
  await screenshot(page, "overview-zones");
});

test("a node that is down keeps its history, and is missing from the workload", async (t) => {
  await until("node 3 is recorded", async () => {
    const frames = await (await fetch(nodes.url("/ui/api/history"))).json();
    return frames.some((frame) => frame.age_ms > 2000 && frame.nodes.length === 3);
  });
  await nodes.kill(3);
  const page = await open(t, browser, nodes.url("/ui/#node?id=3"));
  await page.getByText("down", { exact: true }).waitFor();
  await page.getByRole("figure").filter({ hasText: "Disk" }).getByText(/iB$/).waitFor();
  await screenshot(page, "node-down");
  await page.getByRole("link", { name: "Workload" }).click();
  await page.getByText("No report from node 3").waitFor();
});
