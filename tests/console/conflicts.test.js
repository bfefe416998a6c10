// Another client writes after the page has read a key. Each change must then be refused, in each kind of bucket.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { click, launch, open, review, rows } from "./browser.js";
import { Nodes, until } from "./nodes.js";

const BUCKETS = {
  "an ordinary": "transactions = false",
  "a merging": 'collections = "merge"',
  "a last-write-wins": 'transactions = false, conflict = "lww"',
  "a transactional": "transactions = true",
  "a sharded": "transactions = true, shards = 2",
};

let browser, nodes;
before(async () => {
  const databases = Object.values(BUCKETS).map((properties, i) => `db${i + 1} = { ${properties} }`);
  const shared = ["partitions = 16", "[buckets]", 'carts = { blind_write = "sibling" }', ...databases].join("\n");
  [browser, nodes] = [await launch(), await Nodes.start({ shared })];
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

const rowOf = (page, hasText) => page.getByRole("row").filter({ hasText });
const valueField = (page) => page.getByRole("textbox", { name: "Value" });

/** Waits for a refusal, and follows its Reload. */
async function reloadAfterRefusal(page) {
  const refusal = page.locator(".refusal", { hasText: "nothing was written" });
  await click(refusal, "Reload");
  await refusal.waitFor({ state: "detached" });
}

async function openBucket(t, bucket) {
  const page = await open(t, browser, nodes.url("/ui/#keys"));
  page.on("dialog", (dialog) => dialog.accept());
  const show = async (key, text) => {
    await page.goto(nodes.url(`/ui/#keys?bucket=${bucket}&key=${key}`));
    await page.getByRole("heading", { name: key, exact: true }).waitFor();
    await page.getByRole("region", { name: "Key", exact: true }).getByText(text, { exact: true }).first().waitFor();
  };
  return { page, show };
}

for (const [i, kind] of Object.keys(BUCKETS).entries()) {
  const bucket = `db${i + 1}`;
  const redis = (command) => nodes.redis("-n", `${i + 1}`, ...command.split(" "));
  const expire = async (key) => {
    await redis(`PEXPIRE ${key} 1`);
    await until("the key has expired", async () => (await redis(`EXISTS ${key}`)) === "0");
  };

  test(`a key is written, edited and deleted only as it was shown, in ${kind} bucket`, async (t) => {
    const { page, show } = await openBucket(t, bucket);
    await show("name", "This key has no value.");
    await valueField(page).fill("mine");
    await redis("HSET name a 1");
    await redis("EXPIRE name 1000");
    await click(page, "Write");
    await reloadAfterRefusal(page);
    await rowOf(page, "a1").waitFor();
    assert.ok((await redis("TTL name")) > 900);

    await redis("HSET name b 2");
    await click(page, "Delete");
    await reloadAfterRefusal(page);
    await rowOf(page, "b2").waitFor();
    await click(page, "Delete");
    await page.getByText("This key has no value.").waitFor();
    assert.equal(await redis("EXISTS name"), "0");

    // The page showed a deleted key, and still does after another write and delete.
    await redis("SET name theirs");
    await redis("DEL name");
    await valueField(page).fill("mine");
    await click(page, "Write");
    await page.getByRole("region", { name: "Value" }).getByText("mine").waitFor();

    await redis("SET name theirs");
    await click(page, "Delete");
    await reloadAfterRefusal(page);
    await page.getByRole("region", { name: "Value" }).getByText("theirs").waitFor();

    await click(page, "Edit");
    await redis("EXPIRE name 1000");
    await page.getByLabel("TTL in seconds").fill("5");
    await click(page, "Save");
    await reloadAfterRefusal(page);
    assert.ok((await redis("TTL name")) > 900);

    await click(page, "Edit");
    await expire("name");
    await click(page, "Save");
    await reloadAfterRefusal(page);
    await page.getByText("This key has no value.").waitFor();
  });

  test(`an element is added, edited and removed only as it was shown, in ${kind} bucket`, async (t) => {
    const { page, show } = await openBucket(t, bucket);
    await redis("HSET user name Ada city Oslo");
    await show("user", "Ada");
    await redis("HSET user name Bo");
    await click(rowOf(page, "Ada"), "Remove");
    await page.getByText("nothing was written").waitFor();
    if (i === 0) await review(page, "keys-conflict");
    await reloadAfterRefusal(page);
    // A change of another field is no conflict.
    await rowOf(page, "Bo").waitFor();
    await redis("HSET user city Rome");
    await click(rowOf(page, "Bo"), "Remove");
    await rowOf(page, "Rome").waitFor();
    assert.equal(await redis("HGETALL user"), "city\nRome");

    await click(page, "Add element");
    await page.getByLabel("Field").fill("late");
    await expire("user");
    await click(page, "Add");
    await reloadAfterRefusal(page);
    await page.getByText("This key has no value.").waitFor();
  });

  test(`the API refuses every change of an element that differs from its row, in ${kind} bucket`, async () => {
    const large = "x".repeat(10_000);
    const cases = [
      ["hash", "HSET K a 1", "HSET K a 2", "edit remove"],
      ["hash", `HSET K a ${large}1`, `HSET K a ${large}2`, "remove"],
      ["hash", "HSET K a 1", "DEL K; SET K text", "add edit remove"],
      ["hash", "HSET K a 1", "HSET K 7 theirs", "add"],
      ["set", "SADD K a b", "SREM K a b; SADD K 7", "add remove"],
      ["zset", "ZADD K 1 a", "ZINCRBY K 1 a; ZADD K 9 7", "add edit remove"],
      ["list", "RPUSH K a b", "LPUSH K a", "edit remove"],
      ["list", "RPUSH K a b a c", "LPOP K 2", "edit remove"],
      ["stream", "XADD K 1-1 a 1", "DEL K; XADD K 1-1 a 2", "remove"],
      ["hash", "HSET K a 1", "DEL K", "add edit remove"],
      ["set", "SADD K a", "DEL K", "add remove"],
      ["zset", "ZADD K 1 a", "DEL K", "add edit remove"],
      ["list", "RPUSH K a", "DEL K", "add edit remove"],
      ["stream", "XADD K 1-1 a 1", "DEL K", "add remove"],
    ];
    if (kind !== "a merging") {
      cases.push(["hash", "HSET K a 1; HEXPIRE K 1000 FIELDS 1 a", "HPERSIST K FIELDS 1 a", "edit remove"]);
    }
    for (const [number, [type, setup, theirs, actions]] of cases.entries()) {
      const key = `case${number}`;
      const run = async (commands) => {
        for (const command of commands.split("; ")) await redis(command.replace(" K", ` ${key}`));
      };
      const url = (path) => nodes.url(`/ui/api/${path}?bucket=${bucket}&key=${key}&type=${type}`);
      const contents = async () => (await fetch(`${url("download")}&r=3`)).text();
      await run(setup);
      const [{ cells, digest }] = (await (await fetch(url("elements"))).json()).rows;
      await run(theirs);
      const expected = await contents();
      for (const action of actions.split(" ")) {
        const body = `name=${action === "add" ? 7 : cells[0]}&digest=${digest}&value=5`;
        const response = await fetch(`${url("elements")}&action=${action}`, { method: "POST", body });
        assert.equal(response.status, 409, `${action} after ${theirs.slice(0, 40)}: ${await response.text()}`);
      }
      assert.equal(await contents(), expected);
    }
  });

  test(`of concurrent changes from pages that show the same, one succeeds in ${kind} bucket`, async () => {
    const url = (id) => nodes.url(`/ui/api/key?bucket=${bucket}&key=race`, id);
    const race = async (headers) => {
      const write = (id, number) => fetch(url(id), { method: "PUT", body: `${number}`, headers });
      const statuses = (await Promise.all([1, 2, 3, 1, 2, 3].map(write))).map(({ status }) => status);
      assert.deepEqual(statuses.toSorted(), [204, 409, 409, 409, 409, 409]);
      assert.equal(await redis("GET race"), `${statuses.indexOf(204)}`);
    };
    await race({});
    await race({ "X-Riak-Vclock": (await (await fetch(url(1))).json()).context });
  });
}

test("a value that expires by itself is not recreated by an edit", async (t) => {
  const { page, show } = await openBucket(t, "db1");
  const url = nodes.url("/ui/api/key?bucket=db1&key=brief");
  await nodes.redis("-n", "1", "SET", "brief", "shown", "EX", "5");
  await show("brief", "shown");
  await click(page, "Edit");
  await page.getByLabel("TTL in seconds").fill("");
  await until("the key has expired", async () => !(await (await fetch(url)).json()).values.length);
  await click(page, "Save");
  await reloadAfterRefusal(page);
  await page.getByText("This key has no value.").waitFor();
});

test("siblings are resolved or deleted only if no other has arrived", async (t) => {
  const { page, show } = await openBucket(t, "carts");
  const write = (value) => nodes.cli("write", "--bucket", "carts", "ann", value, "3", "--blind");
  await write("pears");
  await write("plums");
  await show("ann", "pears");
  const keep = () => click(page.getByRole("article").filter({ hasText: "pears" }), "Keep this one");
  for (const [value, change] of [
    ["figs", keep],
    ["limes", () => click(page, "Delete")],
  ]) {
    await write(value);
    await change();
    await reloadAfterRefusal(page);
    await page.getByRole("article").filter({ hasText: value }).waitFor();
  }
  assert.deepEqual((await page.locator("pre").allInnerTexts()).sort(), ["figs", "limes", "pears", "plums"]);
  await keep();
  await page.getByText("Siblings resolved.").waitFor();
  assert.equal(await nodes.cli("read", "--bucket", "carts", "ann"), "pears");
});

test("the page leads to Redis database 0, and a write is conditional while it creates that bucket", async (t) => {
  const page = await open(t, browser, nodes.url("/ui/#buckets"));
  await page.getByRole("region", { name: "Buckets" }).waitFor();
  const databases = Object.fromEntries(await rows(page, "Buckets"));
  assert.deepEqual([databases.default, databases.db0], ["–", "0"]);
  await review(page, "buckets-databases");
  await page.getByRole("link", { name: "Keys" }).click();
  await page.getByText("Redis clients do not see bucket default. Redis database 0 is bucket db0.").waitFor();
  await page.getByRole("link", { name: "db0" }).click();
  await page.getByText("Bucket db0 is Redis database 0.").waitFor();
  await page.getByLabel("Open or create a key").fill("first");
  await click(page, "Open");
  await valueField(page).fill("mine");
  await click(page, "Write");
  await page.getByText("Written.").waitFor();
  assert.equal(await nodes.redis("GET", "first"), "mine");

  await page.goto(nodes.url("/ui/#keys?bucket=db9&key=second"));
  await page.getByText("in bucket db9 (Redis database 9)").waitFor();
  await valueField(page).fill("mine");
  await nodes.redis("-n", "9", "SET", "second", "theirs");
  await click(page, "Write");
  await reloadAfterRefusal(page);
  await page.getByRole("region", { name: "Value" }).getByText("theirs").waitFor();
});

test("a key that nobody else writes can be deleted while a node is down", async (t) => {
  await nodes.cli("bucket", "set", "db1", "pr=quorum", "pw=quorum");
  const { page, show } = await openBucket(t, "db1");
  await nodes.redis("-n", "1", "HSET", "quiet", "name", "Ada");
  await nodes.kill(3);
  await show("quiet", "Ada");
  await click(page, "Delete");
  await page.getByText("Deleted.").waitFor();
});
