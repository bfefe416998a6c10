// Parses a ring's partitions and assigns a color to each of their primaries.

import { nodeName } from "./format.js";

/**
 * @typedef {object} Partition
 * @property {number} number
 * @property {RingMember[]} primaries
 * @property {RingMember[]} arriving
 * @property {RingMember[]} departing
 * @property {RingMember[]} draining
 */
/** @typedef {{ label: string, color: string, rank: number, replicas: number }} Group */
/** @typedef {{ groups: Group[], groupOf: Map<RingMember, Group> }} Coloring */

const PALETTE = ["#3b82d6", "#e8913a", "#2fa58d", "#9568d8", "#d9609b", "#b5a329", "#4bb4d6", "#a9714b"];
const [UP, DOWN] = ["#3da56b", "#d9303a"];
/** Successive hues that are this far apart never repeat, and neighbors differ clearly. */
const GOLDEN_ANGLE = 137.508;

/**
 * @param {RingReport} ring
 * @returns {Partition[]}
 */
export function parsePartitions({ members, slices }) {
  const list = (/** @type {string | undefined} */ text) =>
    text?.split(",").flatMap((i) => members[Number(i)] ?? []) ?? [];
  return slices.map((slice, number) => {
    const [, owners, sign, others, draining] = /^([\d,]+)(?:([<>])([\d,]+))?(?:-([\d,]+))?/.exec(slice) ?? [];
    const primaries = list(owners);
    const moving = list(others).filter((member) => !primaries.includes(member));
    const [arriving, departing] = sign === ">" ? [moving, []] : [[], moving];
    return { number, primaries, arriving, departing, draining: list(draining) };
  });
}

/** @param {Partition} partition */
export function isMoving({ arriving, departing, draining }) {
  return arriving.length + departing.length + draining.length > 0;
}

/**
 * @param {RingMember[]} members
 * @param {Partition[]} partitions
 * @param {string} by "node", "zone" or "health".
 * @param {(node: number) => boolean | null} isUp
 * @returns {Coloring}
 */
export function colorMembers(members, partitions, by, isUp) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  const groupOf = new Map();
  const inOrder = members.toSorted((a, b) => {
    if (by === "health") return Number(isUp(a.node)) - Number(isUp(b.node));
    return by === "zone" ? a.zone.localeCompare(b.zone, "en", { numeric: true }) : a.node - b.node;
  });
  for (const member of inOrder) {
    const rank = groups.size;
    const color = PALETTE[rank] ?? `hsl(${(rank * GOLDEN_ANGLE) % 360} 55% ${[45, 56, 66][rank % 3]}%)`;
    const health = isUp(member.node) ? { label: "Up", color: UP } : { label: "Down", color: DOWN };
    const look = by === "health" ? health : { label: by === "zone" ? member.zone : nodeName(member), color };
    const group = groups.get(look.label) ?? { ...look, rank, replicas: 0 };
    groups.set(look.label, group);
    groupOf.set(member, group);
  }
  for (const member of partitions.flatMap((partition) => partition.primaries)) groupOf.get(member).replicas += 1;
  return { groups: [...groups.values()], groupOf };
}

/**
 * Puts partitions with the same colors next to each other.
 * @param {Partition[]} partitions
 * @param {Coloring} coloring
 */
export function sortByColor(partitions, { groupOf }) {
  const ranked = partitions.map((partition) => {
    return { partition, ranks: partition.primaries.map((member) => groupOf.get(member)?.rank ?? 0) };
  });
  ranked.sort((a, b) => a.ranks.map((rank, i) => rank - (b.ranks[i] ?? -1)).find(Boolean) ?? 0);
  return ranked.map(({ partition }) => partition);
}
