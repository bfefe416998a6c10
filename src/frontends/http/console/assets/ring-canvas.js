// Draws the ring: a wedge for each partition, with a band for each of its primaries.

import { h } from "./dom.js";
import { isMoving } from "./partitions.js";

/** @import { Coloring, Partition } from "./partitions.js" */
/**
 * @typedef {object} Scene
 * @property {Partition[]} partitions In clockwise order from the top.
 * @property {Coloring} coloring
 * @property {string | null} emphasized The label of the only group that keeps its full color.
 * @property {number | null} selected A partition number.
 */

/** Radii, as fractions of half the canvas. */
const [INNER, OUTER, MOVING_INNER, MOVING_OUTER, MARKER] = [0.5, 0.88, 0.895, 0.925, 0.99];
/** In radians. A selected partition is at least this wide, so that its colors can be seen. */
const SELECTED_ANGLE_MIN = 0.04;
const MOVING_ANGLE_MIN = 0.008;

export class RingCanvas {
  element = h("canvas", {
    tabindex: 0,
    role: "application",
    "aria-label": "The ring. The arrow keys select a partition.",
  });
  /** @type {Scene | null} */
  #scene = null;

  /** @param {(partition: number | null) => void} onSelect */
  constructor(onSelect) {
    new ResizeObserver(() => this.#paint()).observe(this.element);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#paint());
    this.element.addEventListener("click", ({ offsetX, offsetY }) => {
      const half = this.element.clientWidth / 2;
      const [x, y] = [offsetX / half - 1, offsetY / half - 1];
      const turn = (Math.atan2(x, -y) / (2 * Math.PI) + 1) % 1;
      const partitions = this.#scene?.partitions ?? [];
      const isOnRing = Math.hypot(x, y) >= INNER && Math.hypot(x, y) <= MARKER;
      onSelect(isOnRing ? (partitions[Math.floor(turn * partitions.length)]?.number ?? null) : null);
    });
    this.element.addEventListener("keydown", (event) => {
      const { partitions = [], selected = null } = this.#scene ?? {};
      const page = Math.ceil(partitions.length / 16);
      const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1, PageDown: page, PageUp: -page }[
        event.key
      ];
      if (event.key === "Escape") onSelect(null);
      if (!step) return;
      event.preventDefault();
      const index = partitions.findIndex((partition) => partition.number === selected);
      onSelect(partitions.at(index < 0 ? 0 : (index + step) % partitions.length)?.number ?? null);
    });
  }

  /** @param {Scene} scene */
  draw(scene) {
    this.#scene = scene;
    this.#paint();
  }

  #paint() {
    const [canvas, scene] = [this.element, this.#scene];
    const context = canvas.getContext("2d");
    const size = Math.round(canvas.clientWidth * devicePixelRatio);
    if (!scene || !context || !size) return;
    [canvas.width, canvas.height] = [size, size];
    context.setTransform(0, -size / 2, size / 2, 0, size / 2, size / 2);
    const { color: ink, backgroundColor: paper } = getComputedStyle(canvas);
    const { partitions, coloring, emphasized } = scene;
    const angle = (2 * Math.PI) / partitions.length;
    const bands = partitions.reduce((most, partition) => Math.max(most, partition.primaries.length), 1);
    const width = (OUTER - INNER) / bands;
    const radii = (/** @type {number} */ band) =>
      /** @type {const} */ ([OUTER - (band + 0.94) * width, OUTER - band * width]);
    const groupAt = (/** @type {Partition} */ partition, /** @type {number} */ band) => {
      const member = partition.primaries[band];
      return member && coloring.groupOf.get(member);
    };
    const selected = partitions.findIndex((partition) => partition.number === scene.selected);

    for (let band = 0; band < bands; band++) {
      for (const { value: group, start, end } of runs(partitions.map((partition) => groupAt(partition, band)))) {
        if (!group) continue;
        context.globalAlpha = emphasized === null ? (selected < 0 ? 1 : 0.55) : group.label === emphasized ? 1 : 0.12;
        fillSector(context, group.color, radii(band), start * angle, end * angle);
      }
    }
    context.globalAlpha = 1;
    for (const { value, start, end } of runs(partitions.map(isMoving))) {
      const to = Math.max(end * angle, start * angle + MOVING_ANGLE_MIN);
      if (value) fillSector(context, ink, [MOVING_INNER, MOVING_OUTER], start * angle, to);
    }

    const partition = partitions[selected];
    if (!partition) return;
    const [middle, half] = [(selected + 0.5) * angle, Math.max(angle, SELECTED_ANGLE_MIN) / 2];
    fillSector(context, paper, [INNER, OUTER], middle - half - 0.012, middle + half + 0.012);
    for (let band = 0; band < bands; band++) {
      fillSector(context, groupAt(partition, band)?.color ?? paper, radii(band), middle - half, middle + half);
    }
    context.rotate(middle);
    context.fillStyle = ink;
    context.fill(new Path2D(`M${MOVING_OUTER + 0.005} 0L${MARKER} -0.035V0.035Z`));
  }
}

/**
 * Joins equal neighbors, which saves work and avoids seams between them.
 * @template T
 * @param {T[]} values
 */
function* runs(values) {
  for (let start = 0, end = 1; start < values.length; end++) {
    if (end < values.length && values[end] === values[start]) continue;
    yield { value: values[start], start, end };
    start = end;
  }
}

/**
 * @param {CanvasRenderingContext2D} context
 * @param {string} color
 * @param {readonly [number, number]} radii
 * @param {number} from
 * @param {number} to
 */
function fillSector(context, color, [inner, outer], from, to) {
  context.fillStyle = color;
  context.beginPath();
  context.arc(0, 0, outer, from, to);
  context.arc(0, 0, inner, to, from, true);
  context.fill();
}
