// Paging and editing of collections, in each kind of bucket.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { click, launch, open, review, rows } from "./browser.js";
import { Nodes, until } from "./nodes.js";

const MANY = Array.from({ length: 250 }, (_, i) => `element${i}`);

let browser, nodes;
before(async () => {
  // With one replica, the page's node lacks most collections.
  const shared = `partitions = 16
    [buckets]
    default = { transactions = false }
    db1 = { transactions = false, n = 1, r = 1, w = 1 }
    db2 = { collections = "merge" }
    db3 = { transactions = true }`;
  [browser, nodes] = [await launch(), await Nodes.start({ shared })];
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

const rowOf = (page, hasText) => page.getByRole("row").filter({ hasText });

for (const [db, kind] of Object.entries({ 1: "an ordinary", 2: "a merging", 3: "a transactional" })) {
  test(`the API pages through and changes each type in ${kind} bucket`, async () => {
    const redis = (...words) => nodes.redis("-n", db, ...words);
    const url = (path, query) => nodes.url(`/ui/api/${path}?${new URLSearchParams({ bucket: `db${db}`, ...query })}`);
    const get = async (path, query) => (await fetch(url(path, query))).json();
    await redis("HSET", "hash", ...MANY.flatMap((name) => [name, "old"]));
    await redis("SADD", "set", ...MANY);
    await redis("ZADD", "zset", ...MANY.flatMap((name, i) => [`${i}.1`, name]));
    await redis("RPUSH", "list", ...MANY);
    await redis(
      "EVAL",
      "for i, name in ipairs(ARGV) do redis.call('XADD', KEYS[1], i, name, '') end",
      "1",
      "stream",
      ...MANY,
    );
    await redis("INCRBY", "string", "123");

    const listed = [];
    for (let cursor = ""; cursor !== null;) {
      const page = await (await fetch(`${url("keys", { details: true })}&cursor=${cursor}`)).json();
      listed.push(...page.details.map(({ type, size }) => `${type} ${size}`));
      cursor = page.cursor;
    }
    assert.deepEqual(listed.sort(), ["hash 250", "list 250", "set 250", "stream 250", "string 3", "zset 250"]);
    for (const type of ["hash", "set", "zset", "list", "stream"]) {
      const [[value], names] = [(await get("key", { key: type, paged: true })).values, []];
      assert.deepEqual([value.type, value.size, value.rows], [type, 250, []]);
      assert.equal((await get("key", { key: type })).values[0].rows.length, 250);
      for (let cursor = ""; cursor !== null;) {
        const page = await get("elements", { key: type, type, cursor });
        assert.ok(page.rows.length <= 100);
        names.push(...page.rows.map(({ cells }) => /element\d+/.exec(cells)[0]));
        cursor = page.cursor;
      }
      assert.deepEqual(names.sort(), MANY.toSorted(), type);
    }

    const rowNamed = async (type, name) => {
      for (let cursor = ""; cursor !== null;) {
        const page = await get("elements", { key: type, type, cursor });
        const row = page.rows.find(({ cells }) => cells[0] === name);
        if (row) return { cursor, digest: row.digest };
        cursor = page.cursor;
      }
    };
    for (const [request, status, command, reply] of [
      ["hash add name=element1&value=new", 409, "HGET hash element1", "old"],
      ["hash add name=a&value=%26", 204, "HGET hash a", "&"],
      ["hash edit name=a&value=new", 204, "HGET hash a", "new"],
      ["hash remove name=a", 204, "HEXISTS hash a", "0"],
      ["set add name=a", 204, "SISMEMBER set a", "1"],
      ["set edit name=a", 400, "SISMEMBER set a", "1"],
      ["set remove name=a", 204, "SISMEMBER set a", "0"],
      ["zset add name=a&value=2", 204, "ZSCORE zset a", "2"],
      ["zset edit name=a&value=many", 400, "ZSCORE zset a", "2"],
      ["zset edit name=element1&value=-inf", 204, "ZSCORE zset element1", "-inf"],
      ["zset remove name=a", 204, "ZCARD zset", "250"],
      ["list add value=a", 204, "LINDEX list 250", "a"],
      ["list edit name=2&value=element0", 204, "LINDEX list 2", "element0"],
      ["list edit name=250&value=b", 204, "LINDEX list 250", "b"],
      ["list remove name=2", 204, "LRANGE list 0 2", "element0\nelement1\nelement3"],
      ["stream add name=a&value=b", 204, "XLEN stream", "251"],
      ["stream remove name=1-0", 204, "XRANGE stream 1 1", ""],
    ]) {
      const [type, action, form] = request.split(" ");
      const { cursor = "", digest = "" } = (await rowNamed(type, new URLSearchParams(form).get("name"))) ?? {};
      const init = { method: "POST", body: `${form}&digest=${digest}` };
      const response = await fetch(url("elements", { key: type, type, action, cursor }), init);
      assert.deepEqual(
        [response.status, await redis(...command.split(" "))],
        [status, reply],
        `${request}: ${await response.text()}`,
      );
    }
  });
}

test("a list keeps its page after a change, and refuses an edit once its elements have moved", async (t) => {
  await nodes.redis("RPUSH", "queue", ...MANY);
  const page = await open(t, browser, nodes.url("/ui/#keys?key=queue"));
  await click(page, "Next");
  page.once("dialog", (dialog) => dialog.accept());
  await click(rowOf(page, "element100"), "Remove");
  await page.getByText("101–200 of 249").waitFor();
  await click(rowOf(page, "element101"), "Edit");
  await page.getByRole("textbox", { name: "Element" }).fill("mine");
  await nodes.redis("LPOP", "queue");
  await click(page, "Save");
  await page.getByText("nothing was written").waitFor();
  assert.equal(await page.getByRole("textbox", { name: "Element" }).inputValue(), "mine");
  await click(page, "Previous");
  await page.getByText(/^1–100 of/).waitFor();
});

test("an edited field keeps its bytes and its TTL, and one that is cut cannot be edited", async (t) => {
  await nodes.redis("HSET", "user", "token", "a\r\n\\ +é", "photo", `x${"é".repeat(5000)}`);
  await nodes.redis("HEXPIREAT", "user", "4000000000", "FIELDS", "1", "token");
  const page = await open(t, browser, nodes.url("/ui/#keys?key=user"));
  await click(page, "Add element");
  await page.getByLabel("Field").fill("cart");
  await page.getByRole("textbox", { name: "Value" }).fill('{"pears":2}');
  await click(page, "Add");
  await until("the field is shown as JSON", async () =>
    (await rows(page, "Elements"))[0][1].endsWith('{\n  "pears": 2\n}'),
  );
  await click(rowOf(page, "token"), "Edit");
  await page.keyboard.type("!");
  await review(page, "keys-elements");
  await click(page, "Save");
  await page.getByText("Element saved.").waitFor();
  assert.equal(await nodes.redis("HGET", "user", "token"), "a\r\n\\ +é!");
  assert.equal(await nodes.redis("HEXPIRETIME", "user", "FIELDS", "1", "token"), "4000000000");
  assert.match((await rows(page, "Elements"))[1].join(), /^photo,xé+…,never,Remove$/);
});

test("an element is stored and shown as it was typed, unless it is escaped", async (t) => {
  const typed = String.raw`{"dir":"C:\\temp\x41"}`;
  await nodes.redis("HSET", "paths", "~", "last");
  const page = await open(t, browser, nodes.url("/ui/#keys?key=paths"));
  const value = page.getByRole("textbox", { name: "Value" });
  await click(page, "Add element");
  await page.getByLabel("Field").fill("a\\\\b");
  await value.fill(typed);
  await click(page, "Add");
  await rowOf(page, "temp").waitFor();
  assert.equal(await nodes.redis("HGET", "paths", "a\\\\b"), typed);
  assert.deepEqual((await rows(page, "Elements"))[0].slice(0, 2), ["a\\\\b", typed]);

  await click(rowOf(page, "temp"), "Edit");
  assert.equal(await value.inputValue(), typed);
  await page.getByLabel("Format").selectOption("escaped");
  await value.fill(`${await value.inputValue()}\\xff`);
  await page.getByLabel("Format").selectOption("plain");
  await page.getByText("These bytes cannot be edited as text.").waitFor();
  await click(page, "Save");
  await rowOf(page, "temp").getByText("escaped").waitFor();
  assert.equal(await nodes.redis("HSTRLEN", "paths", "a\\\\b"), `${typed.length + 1}`);
});

test("Tab passes a page of elements, and the arrow keys move within it", async (t) => {
  await nodes.redis("RPUSH", "long", ...MANY);
  const page = await open(t, browser, nodes.url("/ui/#keys?key=long"));
  const focused = () =>
    page.evaluate(() => (document.activeElement.closest("tr") ?? document.activeElement).textContent);
  const press = async (...keys) => {
    for (const key of keys) await page.keyboard.press(key);
    return focused();
  };
  await page.getByRole("region", { name: "Elements" }).focus();
  assert.match(await press("Tab", "ArrowDown", "ArrowDown"), /^2element2Edit/);
  assert.equal(await press("Tab", "Tab", "Tab"), "Next");
  await press("Enter");
  await page.getByText("101–200 of 250").waitFor();
});

test("a JSON document and a Bloom filter are shown", async (t) => {
  await nodes.redis("JSON.SET", "document", "$", '{"pears":2,"apples":1.0}');
  await nodes.redis("BF.RESERVE", "filter", "0.01", "4321");
  for (const [key, text] of Object.entries({ document: /"pears": 2,\s+"apples": 1\.0/, filter: /4321/ })) {
    const page = await open(t, browser, nodes.url(`/ui/#keys?key=${key}`));
    assert.match(await page.getByRole("region", { name: "Value" }).textContent(), text);
  }
  const stored = await fetch(nodes.url("/buckets/default/keys/document"));
  assert.equal(await stored.text(), '{"type":"ReJSON-RL","value":{"pears":2,"apples":1.0}}');
});
