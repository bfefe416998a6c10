// What the page says while nodes or the archiver are down.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { click, launch, open, review } from "./browser.js";
import { Nodes, until } from "./nodes.js";

let browser, nodes;
before(async () => {
  const shared = "partitions = 16\n[buckets]\ndb1 = { transactions = true }\nviews = { r = 1, w = 1 }\n";
  [browser, nodes] = [await launch(), await Nodes.start({ shared })];
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

test("an archive that has stopped is a problem", async (t) => {
  // This is the record that an archiver leaves, without the wait.
  const record = (ageMs) => {
    const archive = { from_ms: Date.now() - 3_600_000, until_ms: Date.now() - ageMs };
    return JSON.stringify({ places: { "/archive": { added_ms: 0, taken_ms: null, pruning_failed: false, archive } } });
  };
  await nodes.cli("coord", "create", "/kv/backup-places", record(0), "--force");
  const page = await open(t, browser, nodes.url("/ui"));
  await page.getByText("recovery window of").waitFor();
  await page.getByText("No problems.").waitFor();
  await nodes.cli("coord", "set", "/kv/backup-places", record(420_000), "--force");
  const problem = page.locator(".problem", { hasText: "The archive /archive has recorded nothing for 7m" });
  await problem.waitFor();
  assert.equal(await page.getByText("No problems.").count(), 0);
  await review(page, "overview-archive");
  await nodes.cli(...(await problem.locator("code").innerText()).split(" ").slice(1));
  await page.getByText("No problems.").waitFor();
});

test("one dead node is one warning, and with two the page says what fails", async (t) => {
  await nodes.redis("-n", "1", "FT.CREATE", "fruit", "SCHEMA", "color", "TAG");
  const page = await open(t, browser, nodes.url("/ui"));
  const first = page.locator(".problem").first();
  await nodes.kill(3);
  await page.getByRole("button", { name: /^Show all ([5-9]) problems/ }).waitFor();
  await until("there is one warning", async () => (await page.locator(".problem").count()) === 1);
  assert.match(await first.innerText(), /^warning Node 3 is down\. Requests still work\./);
  assert.match(await first.locator("code").innerText(), /cluster status$/);
  await nodes.cli("write", "key", "value");
  await nodes.redis("-n", "1", "SET", "key", "value");
  await review(page, "overview-one-down");
  await page.getByRole("button", { name: /^Show all/ }).click();
  await page.getByText("Transactional bucket db1 has only 2 of 3 voters.").waitFor();
  await click(page, "Show fewer problems");

  await nodes.kill(2);
  await first.getByText("Nodes 2 and 3 are down, and requests fail.").waitFor();
  await page.getByText("The coordination service has no leader").waitFor();
  const text = await first.innerText();
  assert.match(text, /Reads and writes fail in buckets db1, default\./);
  assert.match(text, /Strict requests, conditional writes and most Redis commands fail in bucket views\./);
  assert.doesNotMatch(await page.locator("main").innerText(), /continue|still serves/);
  const request = (bucket, init) => fetch(nodes.url(`/buckets/${bucket}/keys/key`), init);
  assert.equal((await request("default")).status, 503);
  assert.equal((await request("views", { method: "PUT", body: "value" })).status, 204);
  await review(page, "overview-two-down");

  await page.getByRole("link", { name: "Search" }).click();
  await page.getByText("No answer from bucket db1, whose indexes are unknown.").waitFor();
  assert.equal(await page.getByText("No index").count(), 0);
  await review(page, "search-down");
});
