// Starts the console: routes by the URL's fragment, and shows whether the data is current.

import { ApiError } from "./api.js";
import { BucketsView } from "./buckets.js";
import { Cluster } from "./cluster.js";
import { badge, patch } from "./dom.js";
import { clock } from "./format.js";
import { KeysView } from "./keys.js";
import { NodeView } from "./node.js";
import { Overview } from "./overview.js";
import { RingView } from "./ring.js";
import { SearchView } from "./search.js";
import { WorkloadView } from "./workload.js";

const cluster = new Cluster(update);
const overview = new Overview(cluster);
/** @type {Map<string, View>} */
const views = new Map(
  Object.entries({
    overview,
    node: new NodeView(cluster),
    workload: new WorkloadView(cluster),
    buckets: new BucketsView(cluster),
    ring: new RingView(cluster),
    keys: new KeysView(cluster),
    search: new SearchView(cluster),
  }),
);
/** @type {View | null} */
let current = null;

/** @param {string} selector */
function find(selector) {
  const element = document.querySelector(selector);
  if (!element) throw new Error(`the page has no ${selector}`);
  return element;
}

function navigate() {
  const [, wanted = "", query] = /^#([a-z]*)\??(.*)/.exec(location.hash) ?? [];
  const name = views.has(wanted) ? wanted : "overview";
  const view = views.get(name) ?? overview;
  for (const link of find("nav").querySelectorAll("a")) {
    link.setAttribute("aria-current", link.hash === `#${name}` ? "page" : "false");
  }
  const isEntering = view !== current;
  if (isEntering) find("main").replaceChildren(view.element);
  current = view;
  cluster.needsRing = name === "ring";
  if (cluster.needsRing) cluster.refresh();
  cluster.unfollow();
  view.navigate(new URLSearchParams(query), isEntering);
  update();
}

function update() {
  const { session, failure } = cluster;
  document.body.classList.toggle("stale", failure !== null);
  if (failure) {
    const age = failure.succeeded ? `This data is stale: it was last updated at ${clock(failure.succeeded)}.` : "";
    const isSignedOut = failure.error instanceof ApiError && failure.error.status === 401;
    const next = isSignedOut
      ? "Reload the page to sign in."
      : "The page keeps retrying; any other node also serves /ui.";
    patch(find("#stale"), `${age} ${failure.error?.message.replace(/\.?$/, ".")} ${next}`);
  } else {
    patch(find("#stale"));
  }
  if (session) {
    document.title = `${session.cluster} · KV console`;
    patch(find("#cluster"), session.cluster);
    // Keys and search results are read only on request.
    const isPolled = !(current instanceof KeysView || current instanceof SearchView);
    const state = failure ? badge("critical", "stale") : badge("good", isPolled ? "live" : "connected");
    patch(find("#connection"), `${session.user ? `${session.user} on ` : ""}node ${session.node} `, state);
  }
  current?.update();
}

addEventListener("hashchange", navigate);
cluster.start();
navigate();
