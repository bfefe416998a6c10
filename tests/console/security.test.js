// Users, grants, stored HTML and other origins, on nodes that require TLS and allow every origin.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launch, open, review } from "./browser.js";
import { Nodes } from "./nodes.js";

let browser, nodes;
const secrets = {};
before(async () => {
  [browser, nodes] = [
    await launch(),
    await Nodes.start({ tls: true, shared: "partitions = 16", own: 'cors_origins = ["*"]' }),
  ];
  for (const [user, ...grant] of [
    ["operator", "all"],
    ["web", "read", "--bucket", "carts", "--prefix", "user-"],
    ["former", "watch"],
  ]) {
    secrets[user] = await nodes.cli("user", "add", user);
    await nodes.cli("user", "grant", user, ...grant);
  }
});
after(() => Promise.all([browser?.close(), nodes?.stop()]));

/** The browser caches the credentials in a URL as it does those typed into its dialog. */
function signIn(user, path) {
  return nodes.url(path).replace("//", `//${user}:${encodeURIComponent(secrets[user])}@`);
}

async function exists(key) {
  return (await nodes.cli("keys")).split("\n").includes(key);
}

test("a user with a prefix grant sees only those keys", async (t) => {
  for (const [bucket, key] of [
    ["carts", "user-1"],
    ["carts", "user-2"],
    ["carts", "staff-1"],
    ["salaries", "user-1"],
  ]) {
    await nodes.cli("write", "--bucket", bucket, key, `value of ${key}`);
  }
  const page = await open(t, browser, signIn("web", "/ui/"));
  await page.getByText("The overview needs the watch permission").waitFor();
  await page.getByText("web on node 1").waitFor();
  const visit = (hash) => page.evaluate((wanted) => Object.assign(location, { hash: wanted }).hash, hash);

  for (const view of ["workload", "buckets", "node?id=1"]) {
    await visit(view);
    await page.getByText("This view needs the watch permission").waitFor();
  }
  await visit("keys?bucket=carts&key=user-1");
  await page.getByText("2 keys", { exact: true }).waitFor();
  assert.deepEqual(await page.locator(".keys a").allTextContents(), ["user-1", "user-2"]);
  await page.getByText("value of user-1").waitFor();
  assert.equal(await page.getByRole("button", { name: /^(Edit|Delete)$/ }).count(), 0);
  await page.locator("datalist option").first().waitFor({ state: "attached" });
  assert.deepEqual(await page.locator("datalist option").evaluateAll((all) => all.map(({ value }) => value)), [
    "carts",
  ]);

  for (const [hash, denied] of [
    ["keys?bucket=salaries", "read in bucket 'salaries'"],
    ["ring?bucket=carts&key=staff-2", "read on key 'staff-2'"],
    ["keys?bucket=carts&key=staff-1", "read on key 'staff-1'"],
  ]) {
    await visit(hash);
    await page.getByText(`lacks permission: ${denied}`).waitFor();
  }
  await review(page, "keys-denied");
  assert.equal(await page.getByRole("button", { name: /Write/ }).count(), 0);
});

test("the console needs a user, and stops polling once that user is removed", async (t) => {
  const page = await open(t, browser, signIn("former", "/ui/"), (page) => {
    // Headless Chromium would leave the password dialog open forever.
    return page.context().setHTTPCredentials({ username: "former", password: secrets.former });
  });
  await page.getByText("No problems.").waitFor();
  await nodes.cli("user", "remove", "former");
  await page.getByText("Reload the page to sign in.").waitFor();
  for (const path of ["/ui/", "/ui/main.js", "/ui/api/ring"]) {
    const response = await page.request.get(nodes.url(path));
    assert.deepEqual([response.status(), response.headers()["www-authenticate"]], [401, 'Basic realm="KV console"']);
  }
});

test("stored HTML and SVG do not run, and stored scripts cannot be loaded into the console", async (t) => {
  const script = "document.documentElement.setAttribute('data-ran', '')";
  const page = await open(t, browser, signIn("operator", "/ui/#keys"));
  const store = (key, type, data) => {
    const headers = { "Content-Type": type, Authorization: `Basic ${btoa(`operator:${secrets.operator}`)}` };
    return page.request.put(nodes.url(`/buckets/default/keys/${key}`), { data, headers, failOnStatusCode: true });
  };
  await store("page", "text/html", `<p>stored</p><script>${script}</script>`);
  await store("image", "image/svg+xml", `<svg xmlns="http://www.w3.org/2000/svg"><script>${script}</script></svg>`);
  await store("script", "text/javascript", script);

  const tab = await page.context().newPage();
  for (const key of ["page", "image"]) {
    await tab.goto(signIn("operator", `/buckets/default/keys/${key}`));
    const state = await tab.evaluate(() => [origin, document.documentElement.hasAttribute("data-ran")]);
    assert.deepEqual(state, ["null", false], key);
  }
  await tab.goto(nodes.url("/ui/"));
  const blocked = await tab.evaluate(() => {
    const src = trustedTypes
      .createPolicy("test", { createScriptURL: (url) => url })
      .createScriptURL("/buckets/default/keys/script");
    return new Promise((resolve) => {
      const element = Object.assign(document.createElement("script"), { src, onload: () => resolve("loaded") });
      addEventListener("securitypolicyviolation", (event) => resolve(event.effectiveDirective));
      document.head.append(element);
    });
  });
  assert.equal(blocked, "script-src-elem");
});

test("another origin cannot use a console user's credentials", async (t) => {
  await nodes.cli("write", "kept", "value");
  const page = await open(t, browser, signIn("operator", "/ui/"));
  await page.getByText("No problems.").waitFor();

  // Chromium shares cached credentials only within a site, so this origin differs just in its port.
  const other = await page.context().newPage();
  await other.goto(nodes.url("/ping", 2));
  const sent = await other.evaluate(async (base) => {
    const send = (path, init) => {
      const options = { credentials: "include", signal: AbortSignal.timeout(2000), ...init };
      return fetch(`${base}${path}`, options).then(
        (response) => response.status,
        () => "failed",
      );
    };
    const authorization = { Authorization: "Basic YTpi" };
    return Promise.all([
      send("/ping", { credentials: "omit" }),
      send("/ui/api/session", { credentials: "omit", headers: authorization }),
      send("/ui/api/key?bucket=default&key=kept", {}),
      send("/ui/api/key?bucket=default&key=kept", { method: "DELETE" }),
      send("/buckets/default/keys/forged", { method: "POST", body: "x", mode: "no-cors" }).then(() => "sent"),
    ]);
  }, nodes.url(""));
  assert.deepEqual(sent, [200, 403, "failed", "failed", "sent"]);
  assert.deepEqual([await exists("kept"), await exists("forged")], [true, false]);
  assert.match((await page.reload()).headers()["content-security-policy"], /frame-ancestors 'none'/);
});
