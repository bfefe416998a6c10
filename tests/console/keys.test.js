// The key browser.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { click, launch, open, review, rows } from "./browser.js";
import { Nodes, until } from "./nodes.js";

const MARKUP = "<img src=x onerror=alert(1)>";

let browser, nodes;
before(async () => {
  const shared =
    'partitions = 16\n[buckets]\ndefault = { transactions = false }\ncarts = { blind_write = "sibling" }\n';
  [browser, nodes] = [await launch(), await Nodes.start({ zones: [MARKUP], shared })];
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

function openKey(t, parameters) {
  return open(t, browser, nodes.url(`/ui/#keys?${new URLSearchParams(parameters)}`));
}

function objectUrl(bucket, key) {
  return nodes.url(`/buckets/${encodeURIComponent(bucket)}/keys/${encodeURIComponent(key)}?w=3&r=3`);
}

async function put(bucket, key, body, headers = {}) {
  const init = { method: "PUT", body, headers: { "Content-Type": "text/plain", ...headers } };
  assert.equal((await fetch(objectUrl(bucket, key), init)).status, 204);
}

async function read(bucket, key) {
  const response = await fetch(objectUrl(bucket, key));
  return { status: response.status, headers: response.headers, body: Buffer.from(await response.arrayBuffer()) };
}

const listed = (page) => page.getByRole("list", { name: "Keys" }).getByRole("link").allTextContents();
const elementRows = async (page) => (await rows(page, "Elements")).map((row) => row.slice(0, -1));
const valueField = (page) => page.getByRole("textbox", { name: "Value" });
const written = (page) => page.getByRole("button", { name: "Edit", exact: true }).waitFor();

test("a key is written, read and deleted with the keyboard alone", async (t) => {
  const page = await open(t, browser, nodes.url("/ui"));
  const tabTo = async (locator) => {
    await locator.waitFor();
    await until("the focus arrives", async () => {
      await page.keyboard.press("Tab");
      return locator.evaluate((element) => element === document.activeElement);
    });
  };
  await tabTo(page.getByRole("link", { name: "Keys" }));
  await page.keyboard.press("Enter");
  await tabTo(page.getByLabel("Open or create a key"));
  await page.keyboard.type("greeting\n");
  await tabTo(valueField(page));
  await page.keyboard.type("grüß dich");
  await review(page, "keys-new");
  await tabTo(page.getByLabel("TTL in seconds"));
  await page.keyboard.type("600\n");
  await written(page);
  assert.equal(await page.getByRole("region", { name: "Value" }).innerText(), "grüß dich");
  assert.equal(await nodes.cli("read", "greeting"), "grüß dich");
  assert.ok((await nodes.redis("TTL", "greeting")) > 500);
  assert.deepEqual(await listed(page), ["greeting"]);

  page.once("dialog", (dialog) => dialog.accept());
  await tabTo(page.getByRole("button", { name: "Delete" }));
  await page.keyboard.press("Enter");
  await page.getByText("This key has no value.").waitFor();
  assert.deepEqual([await listed(page), (await read("default", "greeting")).status], [[], 404]);
});

test("siblings are compared, and resolved by keeping or editing one", async (t) => {
  await put("carts", "ann", "apples\npears", { "X-Riak-Meta-Device": "phone" });
  await put("carts", "ann", "apples\nplums");
  const page = await openKey(t, { bucket: "carts", key: "ann" });
  await page.getByText("Concurrent writes left 2 siblings").waitFor();
  assert.deepEqual((await page.locator("mark").allInnerTexts()).sort(), ["pears", "plums"]);
  await review(page, "keys-siblings");

  await click(page.getByRole("article").filter({ hasText: "pears" }), "Keep this one");
  await written(page);
  await put("carts", "ann", "figs");
  await click(page, "Reload");
  await page.getByRole("article").filter({ hasText: "figs" }).waitFor();
  assert.deepEqual((await page.locator("pre").allInnerTexts()).sort(), ["apples\npears", "figs"]);

  await click(page.getByRole("article").filter({ hasText: "pears" }), "Edit and keep");
  await valueField(page).fill("apples\npears\nfigs");
  await review(page, "keys-merging");
  await click(page, "Save");
  await written(page);
  const { status, headers, body } = await read("carts", "ann");
  assert.deepEqual([status, headers.get("X-Riak-Meta-Device"), `${body}`], [200, "phone", "apples\npears\nfigs"]);
});

test("an edit keeps the TTL, and is refused if the value has changed", async (t) => {
  await nodes.redis("SET", "session", "one", "EX", "3600");
  const page = await openKey(t, { key: "session" });
  await page
    .locator("dl")
    .getByText(/^(59m( \d+s)?|1h)$/)
    .waitFor();
  await click(page, "Edit");
  await valueField(page).fill("two");
  await click(page, "Save");
  await written(page);
  assert.ok((await nodes.redis("TTL", "session")) > 3500);

  await click(page, "Edit");
  await page.getByLabel("TTL in seconds").fill("");
  await click(page, "Save");
  await written(page);
  assert.deepEqual([await nodes.redis("GET", "session"), await nodes.redis("TTL", "session")], ["two", "-1"]);

  await click(page, "Edit");
  await nodes.redis("SET", "session", "theirs");
  await valueField(page).fill("mine");
  await click(page, "Save");
  await page.getByText("nothing was written").waitFor();
  assert.deepEqual([await nodes.redis("GET", "session"), await valueField(page).inputValue()], ["theirs", "mine"]);
});

test("saving an unchanged value keeps every byte", async (t) => {
  const values = [Buffer.from(Array.from({ length: 256 }, (_, byte) => byte)), "a\r\nb\r", "\ufeff\n a\t\n", ""];
  for (const [i, value] of values.entries()) {
    await put("bytes", `${i}`, value, { "Content-Type": "application/x-test; charset=\xe9" });
    const page = await openKey(t, { bucket: "bytes", key: i });
    if (i === 0)
      await page
        .getByText("0040  40 41 42")
        .waitFor()
        .then(() => review(page, "keys-binary"));
    await click(page, "Edit");
    await click(page, "Save");
    await written(page);
    const { headers, body } = await read("bytes", `${i}`);
    assert.deepEqual([body, headers.get("Content-Type")], [Buffer.from(value), "application/x-test; charset=\xe9"]);
  }
});

test("a large value is previewed, downloaded whole and replaced only by a file", async (t) => {
  const large = `x${"é".repeat(100_000)}`;
  await put("bytes", "large", large);
  const page = await openKey(t, { bucket: "bytes", key: "large" });
  await page.getByText("The first 64.0 KiB are shown").waitFor();
  assert.ok((await page.locator("pre").innerText()).endsWith("éé"));
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    page.getByRole("link", { name: "Download" }).click(),
  ]);
  assert.equal(readFileSync(await download.path(), "utf8"), large);

  await click(page, "Edit");
  assert.equal(await page.getByLabel("Format").inputValue(), "file");
  await page
    .getByLabel("File", { exact: true })
    .setInputFiles({ name: "f", mimeType: "a/b", buffer: Buffer.from([0, 255]) });
  await click(page, "Save");
  await written(page);
  assert.deepEqual((await read("bytes", "large")).body, Buffer.from([0, 255]));
});

test("collections are shown as tables and can be deleted", async (t) => {
  const many = Array.from({ length: 1500 }, (_, i) => `element${i}`);
  for (const [command, elements, expected] of [
    [
      "HSET",
      ["city", "Oslo", "name", "Ann"],
      [
        ["city", "Oslo"],
        ["name", "Ann"],
      ],
    ],
    ["SADD", ["pears"], [["pears"]]],
    [
      "ZADD",
      ["2.5", "b", "-inf", "a"],
      [
        ["a", "-inf"],
        ["b", "2.5"],
      ],
    ],
    ["RPUSH", many, many.slice(0, 100).map((element, i) => [`${i}`, element])],
  ]) {
    await nodes.redis(command, command, ...elements);
    const page = await openKey(t, { key: command });
    await page.getByRole("region", { name: "Elements" }).waitFor();
    const shown = await elementRows(page);
    assert.deepEqual(command === "HSET" ? shown.sort() : shown, expected);
    if (command === "HSET") await review(page, "keys-hash");
    page.once("dialog", (dialog) => dialog.accept());
    await click(page, "Delete");
    await page.getByText("This key has no value.").waitFor();
    assert.equal(await nodes.redis("EXISTS", command), "0");
  }
});

test("a stream shows its groups, and a hash the TTLs of its fields", async (t) => {
  await nodes.redis("XADD", "events", "1-1", "user", "ann", "action", "login");
  await nodes.redis("XADD", "events", "1-2", "user", "ann, action: login");
  await nodes.redis("XADD", "events", "1-3", "large", "x".repeat(9000), "a", "1", "b", "2");
  await nodes.redis("XGROUP", "CREATE", "events", "workers", "0");
  await nodes.redis("XREADGROUP", "GROUP", "workers", "bob", "COUNT", "1", "STREAMS", "events", ">");
  const stream = await openKey(t, { key: "events" });
  await stream.getByRole("region", { name: "Elements" }).waitFor();
  const entry = (id) => stream.getByRole("row").filter({ hasText: id }).last();
  assert.deepEqual(await entry("1-2").locator("dt, dd").allTextContents(), ["user", "ann, action: login"]);
  assert.deepEqual(await entry("1-1").locator("dt, dd").allTextContents(), ["user", "ann", "action", "login"]);
  await entry("1-3").getByText("2 more fields").waitFor();
  await review(stream, "keys-stream");
  assert.deepEqual(await rows(stream, "Consumer groups"), [["workers", "1-1", "1", "1"]]);

  await nodes.redis("HSET", "tokens", "a", "1", "b", "2");
  await nodes.redis("HEXPIREAT", "tokens", "4000000000", "FIELDS", "1", "a");
  const hash = await openKey(t, { key: "tokens" });
  await hash.getByRole("region", { name: "Elements" }).waitFor();
  assert.match((await elementRows(hash)).join(";"), /^a,1,.*2096.*;b,2,never$/);
  await nodes.redis("DEL", "events", "tokens");
});

test("keys are listed by bucket and prefix, a batch at a time", async (t) => {
  const names = Array.from({ length: 450 }, (_, i) => `user:${i}`);
  await Promise.all([...names, "other"].map((name) => put("people", name, "x")));
  const page = await openKey(t, {});
  await page.locator("datalist option[value=people]").waitFor({ state: "attached" });
  await page.getByLabel("Bucket").fill("people");
  await page.getByLabel("Prefix").fill("user:");
  await click(page, "List");
  await page.getByRole("button", { name: "Load more" }).waitFor();
  await review(page, "keys-list");
  await until("the list is complete", async () => {
    if (await page.getByRole("button", { name: "Load more" }).isVisible()) await click(page, "Load more");
    return page.getByText("450 keys", { exact: true }).isVisible();
  });
  assert.deepEqual(await listed(page), names);

  await page.getByLabel("Prefix or pattern").fill("u?er:*[45]9");
  await click(page, "List");
  await page.getByText("9 keys", { exact: true }).waitFor();
  assert.deepEqual(
    await listed(page),
    names.filter((name) => /[45]9$/.test(name)),
  );
});

test("the list shows type, size and TTL, and JSON is indented without changing its numbers", async (t) => {
  const json = '{"id":12345678901234567890,"note":"a\\",{b","tags":[1.0,{}]}';
  await nodes.redis("SET", "shop:order", json, "EX", "90600");
  await nodes.redis("SADD", "shop:tags", "a", "b");
  const page = await openKey(t, { prefix: "shop:*" });
  await page.getByText("2 keys", { exact: true }).waitFor();
  assert.deepEqual(await page.locator(".keys span").allTextContents(), [
    "string",
    `${json.length}\u00a0B`,
    "1d 1h",
    "set",
    "2 items",
    "–",
  ]);
  await page.getByRole("link", { name: "shop:order" }).click();
  const indented = '{\n  "id": 12345678901234567890,\n  "note": "a\\",{b",\n  "tags": [\n    1.0,\n    {}\n  ]\n}';
  assert.equal(await page.locator("pre").textContent(), indented);
  await page.getByLabel("Format JSON").uncheck();
  assert.equal(await page.locator("pre").textContent(), json);
});

test("the list names a JSON document and a Bloom filter, and has their sizes", async (t) => {
  await nodes.redis("JSON.SET", "module:json", "$", JSON.stringify("x".repeat(43 * 1024)));
  await nodes.redis("BF.RESERVE", "module:set", "0.01", "100000");
  const page = await openKey(t, { prefix: "module:" });
  await page.getByText("2 keys", { exact: true }).waitFor();
  const listedCells = await page.locator(".keys span").allTextContents();
  assert.match(listedCells.join(), /^JSON,43\.0\sKiB,–,Bloom,1\d\d\.\d\sKiB,–$/);
  // An open key replaces its row.
  await page.getByRole("link", { name: "module:set" }).click();
  await page.getByText("Bloom filter", { exact: true }).waitFor();
  assert.deepEqual(await page.locator(".keys span").allTextContents(), listedCells);
});

test("a pattern finds the keys that SCAN finds", async (t) => {
  await nodes.redis("MSET", "x:back\\slash", "1", "x:back*", "2", "x:backs", "3");
  const page = await openKey(t, {});
  for (const [pattern, expected] of [
    ["x:back\\\\*", ["x:back\\\\slash"]],
    ["x:back\\*", ["x:back*"]],
    ["x:b?ck\\x2a", ["x:back*"]],
    ["x:back[\\x72-\\x74]", ["x:backs"]],
    ["x:back\\\\", ["x:back\\\\slash"]],
  ]) {
    await page.goto(nodes.url(`/ui/#keys?${new URLSearchParams({ prefix: pattern })}`));
    await until("the filter is applied", async () => (await page.getByLabel("Prefix").inputValue()) === pattern);
    await page.getByText(/^\d+ keys?$/).waitFor();
    assert.deepEqual(await listed(page), expected, pattern);
  }
});

test("the list is read again on return, and is not called live", async (t) => {
  await put("returning", "old", "x");
  const page = await openKey(t, { bucket: "returning" });
  await page.getByText("1 key", { exact: true }).waitFor();
  await page.getByText("connected", { exact: true }).waitFor();
  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByText("live", { exact: true }).waitFor();
  await put("returning", "new", "x");
  await page.goBack();
  await page.getByText("2 keys", { exact: true }).waitFor();
});

test("the page says which bucket is which Redis database", async (t) => {
  await nodes.redis("-n", "1", "SET", "job", "queued");
  const page = await openKey(t, { bucket: "1", key: "job" });
  await page.getByText("Redis clients do not see bucket 1. Redis database 1 is bucket db1.").waitFor();
  await page.getByText("in bucket 1", { exact: true }).waitFor();
  await review(page, "keys-wrong-bucket");
  await page.getByRole("link", { name: "db1" }).click();
  await page.getByRole("link", { name: "job" }).click();
  await page.getByText("in bucket db1 (Redis database 1)").waitFor();
  await page.goto(nodes.url("/ui/#keys"));
  await page.getByText("Bucket default is Redis database 0.").waitFor();
  await page.getByRole("link", { name: "Buckets" }).click();
  await until("the buckets have their numbers", async () => {
    const databases = Object.fromEntries(await rows(page, "Buckets"));
    assert.deepEqual([databases.default, databases.db1, databases.carts], ["0", "1", "–"]);
    return true;
  });
});

test("any name can be written, listed and opened", async (t) => {
  const names = ["..", "a/b?c#d&e=f+g %41", " padded ", "\\xff\\x00", "back\\\\slash", "\\xe2\\x80\\xaeright", "😀"];
  const page = await openKey(t, { bucket: "types/t/odd" });
  for (const name of names) {
    await page.getByLabel("Open or create a key").fill(name);
    await click(page, "Open");
    await valueField(page).fill(name);
    await click(page, "Write");
    await written(page);
  }
  const stored = await (await fetch(nodes.url("/types/t/buckets/odd/keys?keys=true"))).json();
  assert.deepEqual(stored.keys.sort(), [...names.slice(0, 3), "%FF%00", "back\\slash", "\u202eright", "😀"].sort());
  await page.reload();
  await page.getByText("7 keys", { exact: true }).waitFor();
  assert.deepEqual((await listed(page)).sort(), names.toSorted());
  for (const link of await page.getByRole("list", { name: "Keys" }).getByRole("link").all()) {
    await link.click();
    await until(
      "the key is open",
      async () => (await page.locator("pre").textContent()) === (await link.textContent()),
    );
  }
});

test("markup in a bucket, key, value, zone or metadata is displayed as text", async (t) => {
  await put(MARKUP, MARKUP, MARKUP, { "Content-Type": `text/html; a=${MARKUP}`, "X-Riak-Meta-Note": MARKUP });
  await nodes.redis("HSET", "markup", MARKUP, MARKUP);
  const page = await openKey(t, { bucket: MARKUP, key: MARKUP });
  const shows = async (hash, selectors) => {
    await page.goto(nodes.url(`/ui/#${hash}`));
    if (hash.startsWith("ring")) await page.getByLabel("Color by").selectOption("zone");
    for (const selector of selectors) await page.locator(selector, { hasText: MARKUP }).first().waitFor();
    assert.equal(await page.locator("main img").count(), 0);
  };
  await shows(`keys?${new URLSearchParams({ bucket: MARKUP, key: MARKUP })}`, [".keys a", "h2", "pre", "dd"]);
  await page.locator(`datalist option[value="${MARKUP}"]`).waitFor({ state: "attached" });
  await shows("keys?key=markup", ["td:first-child", "td:nth-child(2)"]);
  await shows("overview", ["td"]);
  await shows("ring", [".legend span"]);
});

test("quorum options apply to writes and deletes", async (t) => {
  await nodes.kill(3);
  const page = await openKey(t, { key: "quorum" });
  await page.getByText("Quorum options").click();
  const attempt = async (action, w, outcome) => {
    await page.getByLabel("W", { exact: true }).selectOption(w);
    await click(page, action);
    await page.getByText(outcome).waitFor();
  };
  page.on("dialog", (dialog) => dialog.accept());
  await valueField(page).fill("value");
  await attempt("Write", "all", "W=3");
  await review(page, "keys-refused");
  await attempt("Write", "one", "Written.");
  await attempt("Delete", "all", "W=3");
  await attempt("Delete", "quorum", "Deleted.");
});
