// The ring view: the drawing, its legend, and the details of a partition or key.

import { get } from "./api.js";
import { badge, errorMessage, field, form, h, hint, nameInput, patch, route, select, swatch, table } from "./dom.js";
import { nodeName, whole } from "./format.js";
import { replicaTable } from "./locate.js";
import { fromText } from "./names.js";
import { colorMembers, isMoving, parsePartitions, sortByColor } from "./partitions.js";
import { rebalanceProgress } from "./rebalance.js";
import { RingCanvas } from "./ring-canvas.js";

/** @import { Cluster } from "./cluster.js" */
/** @import { Coloring, Partition } from "./partitions.js" */

/** More partitions than this are thinner than a few pixels, and their colors blend unless they are grouped. */
const TOKEN_ORDER_MAX = 512;
const TYPING_PAUSE_MS = 150;

/** @implements {View} */
export class RingView {
  #colorBy = select({ node: "Node", zone: "Zone", health: "Health" });
  #order = select({ token: "Token", color: "Color" });
  #bucket = nameInput({ placeholder: "default" });
  #key = nameInput();
  #canvas = new RingCanvas((partition) => this.#select(partition));
  #center = h("div", { class: "center" });
  #legend = h("div", { class: "legend", role: "group", "aria-label": "Legend" });
  #details = h("div", { class: "stack tight", "aria-live": "polite" });
  #rebalance = h("div");
  /** @type {string | null} */
  #emphasized = null;
  /** @type {number | null} */
  #selected = null;
  /** @type {KeyLocation | Error | null} */
  #located = null;
  /** Identifies the latest lookup, so that a slower earlier one is ignored. */
  #lookup = 0;
  /** The inputs of the last drawing. */
  #drawn = "";
  /** The state of the cluster at the last lookup. */
  #lookedUpAt = "";

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
    const options = h("div", { class: "fields" }, field("Color by", this.#colorBy), field("Order by", this.#order));
    const drawing = h("div", { class: "drawing" }, this.#canvas.element, this.#center);
    const explanation = hint(
      "Each wedge is a partition, with its first primary outermost. A mark on the rim means that it is moving. ",
      "The legend counts replicas; select an entry to highlight them.",
    );
    const names = h("div", { class: "fields" }, field("Bucket", this.#bucket), field("Key", this.#key));
    const search = form(() => this.#locate(), names, h("button", { hidden: true }));
    this.element = h(
      "div",
      { class: "stack" },
      this.#rebalance,
      h(
        "div",
        { class: "columns ring" },
        h("section", { class: "card stack tight", "aria-label": "Ring" }, options, drawing, explanation, this.#legend),
        h("section", { class: "card stack tight" }, h("h2", {}, "Locate a key"), search, this.#details),
      ),
    );
    options.addEventListener("change", () => {
      this.#emphasized = null;
      this.update();
    });
    search.addEventListener("input", () => {
      history.replaceState(null, "", route("ring", { bucket: this.#bucket.value, key: this.#key.value }));
      const lookup = ++this.#lookup;
      setTimeout(() => lookup === this.#lookup && this.#locate(), TYPING_PAUSE_MS);
    });
    this.#legend.addEventListener("click", ({ target }) => {
      const label = target instanceof Element ? target.closest("button")?.value : undefined;
      if (label === undefined) return;
      this.#emphasized = label === this.#emphasized ? null : label;
      this.update();
    });
  }

  /** @param {URLSearchParams} parameters */
  navigate(parameters) {
    [this.#bucket.value, this.#key.value] = [parameters.get("bucket") ?? "", parameters.get("key") ?? ""];
    this.#locate();
  }

  /** @param {number | null} partition */
  #select(partition) {
    [this.#selected, this.#located, this.#key.value] = [partition, null, ""];
    this.#lookup += 1;
    history.replaceState(null, "", route("ring", { bucket: this.#bucket.value }));
    this.update();
  }

  get #clusterState() {
    return JSON.stringify([this.cluster.session?.epoch, this.cluster.session?.unreachable]);
  }

  async #locate() {
    const [lookup, key] = [++this.#lookup, fromText(this.#key.value)];
    this.#lookedUpAt = this.#clusterState;
    const query = { bucket: fromText(this.#bucket.value || "default"), key };
    const located = key ? await get("locate", query).catch((/** @type {Error} */ error) => error) : null;
    if (lookup !== this.#lookup) return;
    this.#located = located;
    this.#selected = located && !(located instanceof Error) && located.shard === undefined ? located.partition : null;
    this.#drawn = "";
    this.update();
  }

  update() {
    const { ring, report, session } = this.cluster;
    patch(this.#rebalance, report?.change && rebalanceProgress(report.change));
    if (!ring || !session) return;
    if (this.#located && this.#lookedUpAt !== this.#clusterState) this.#locate();
    if (!this.#legend.hasChildNodes() && ring.slices.length > TOKEN_ORDER_MAX) this.#order.value = "color";
    this.#colorBy.querySelector("[value=health]")?.toggleAttribute("disabled", !session.unreachable);
    const inputs = JSON.stringify([
      ring.epoch,
      session.unreachable,
      this.cluster.samples?.cordoned,
      this.#colorBy.value,
      this.#order.value,
      this.#emphasized,
      this.#selected,
      !this.#located,
    ]);
    if (inputs === this.#drawn) return;
    this.#drawn = inputs;
    this.#draw(ring);
  }

  /** @param {RingReport} ring */
  #draw(ring) {
    const partitions = parsePartitions(ring);
    const coloring = colorMembers(ring.members, partitions, this.#colorBy.value, (node) => this.cluster.isUp(node));
    if (!coloring.groups.some((group) => group.label === this.#emphasized)) this.#emphasized = null;
    this.#canvas.draw({
      partitions: this.#order.value === "color" ? sortByColor(partitions, coloring) : partitions,
      coloring,
      emphasized: this.#emphasized,
      selected: this.#selected,
    });
    const entries = coloring.groups.map(({ label, color, replicas }) => {
      const attributes = { type: "button", value: label, "aria-pressed": String(label === this.#emphasized) };
      const share = h("small", {}, whole(replicas));
      return h("button", attributes, swatch(color), h("span", {}, label), share);
    });
    patch(this.#legend, ...entries);
    const moving = partitions.filter(isMoving).length;
    const total = [h("strong", {}, whole(partitions.length)), partitions.length === 1 ? "partition" : "partitions"];
    patch(this.#center, ...total, h("small", {}, moving ? `${whole(moving)} moving` : `ring epoch ${ring.epoch}`));
    patch(this.#details, ...this.#describe(ring, partitions[this.#selected ?? -1], coloring));
  }

  /**
   * @param {RingReport} ring
   * @param {Partition | undefined} partition
   * @param {Coloring} coloring
   */
  #describe(ring, partition, { groupOf }) {
    if (this.#located instanceof Error) return [errorMessage(this.#located)];
    const colorOf = (/** @type {RingMember | undefined} */ member) => (member && groupOf.get(member)?.color) ?? "gray";
    if (this.#located) {
      const link = route("keys", { bucket: this.#bucket.value, key: this.#key.value });
      const { shard, slot, token } = this.#located;
      return [
        shard === undefined
          ? h("h3", {}, `Partition ${this.#located.partition} `, h("small", {}, `token ${token}`))
          : h("h3", {}, `Shard ${shard} `, h("small", {}, `slot ${slot}`)),
        ...replicaTable(this.#located, (node) => colorOf(ring.members.find((member) => member.node === node))),
        h("p", {}, h("a", { href: link }, "Open this key")),
      ];
    }
    if (!partition) return [hint("Type a key to see its partition and replicas, or select a partition in the ring.")];
    const { primaries, arriving, departing, draining } = partition;
    const rows = Object.entries({ primary: primaries, arriving, departing, draining }).flatMap(([role, members]) =>
      members.map((member) => {
        const isDown = this.cluster.isUp(member.node) === false;
        const name = h(
          "strong",
          {},
          swatch(colorOf(member)),
          `${nodeName(member)} `,
          isDown && badge("critical", "down"),
          this.cluster.samples?.cordoned?.includes(member.node) && badge("notice", "cordoned"),
        );
        return [name, role, member.zone];
      }),
    );
    return [
      h("h3", {}, `Partition ${partition.number}`),
      table("Replicas", [["Node"], ["Role"], ["Zone", "wrap"]], rows),
    ];
  }
}
