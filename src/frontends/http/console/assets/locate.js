// The replicas of a key, and the version that each holds.

import { badge, h, hint, swatch, table } from "./dom.js";
import { bytes, count } from "./format.js";

/** Further fallbacks are listed only if they have a copy. */
const FALLBACKS_SHOWN = 3;

/**
 * @param {KeyLocation} location
 * @param {(node: number) => string} colorOf
 */
export function replicaTable({ replicas, transactions }, colorOf) {
  if (transactions) {
    const rows = replicas.map(({ node }) => [h("strong", {}, swatch(colorOf(node)), `Node ${node}`)]);
    const note = "The bucket is transactional: the key is on these nodes. The overview shows its leader and lag.";
    return [table("Replicas", [["Node"]], rows), hint(note)];
  }
  const early = replicas.filter((replica) => replica.role === "fallback").slice(0, FALLBACKS_SHOWN);
  const shown = replicas.filter((replica) => replica.role !== "fallback" || early.includes(replica) || held(replica));
  // A causal context is too long to compare by eye, so equal ones share a letter.
  const contexts = [...new Set(shown.flatMap((replica) => held(replica)?.context ?? []))];
  const rows = shown.map((replica) => {
    const role = replica.role === "owner" ? "primary" : replica.role;
    const hints = replica.hints.length > 0 && hint(`hint for node ${replica.hints.join(", ")}`);
    const node = h("strong", {}, swatch(colorOf(replica.node)), `Node ${replica.node}`);
    return [node, role, h("div", {}, ...version(replica, contexts), hints)];
  });
  const primaries = replicas.filter(({ role, holds }) => ["owner", "departing"].includes(role) && "Ok" in holds);
  const differ = new Set(primaries.map((replica) => held(replica)?.context)).size > 1;
  const advice = "The primaries have different versions. Reading the key repairs those that the read contacts.";
  return [
    table("Replicas", [["Node"], ["Role"], ["Holds", "wrap"]], rows),
    shown.length < replicas.length &&
      hint(`${count(replicas.length - shown.length, "more fallback")} reported no copy.`),
    differ && h("p", { class: "message warning" }, advice),
  ];
}

/** @param {Replica} replica */
function held({ holds }) {
  return "Ok" in holds ? holds.Ok : null;
}

/**
 * @param {Replica} replica
 * @param {string[]} contexts
 */
function version({ holds }, contexts) {
  if ("Err" in holds) return [badge("critical", holds.Err)];
  if (!holds.Ok) return [hint("no copy")];
  const { context, siblings } = holds.Ok;
  const sizes = siblings.map((sibling) => (sibling.bytes === null ? "tombstone" : bytes(sibling.bytes)));
  const label = badge("notice", `version ${(contexts.indexOf(context) + 10).toString(36).toUpperCase()}`);
  return [label, ` ${sizes.join(", ")}`, h("code", { class: "context" }, context)];
}
