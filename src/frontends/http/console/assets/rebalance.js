// The progress of the running rebalance.

import { h, hint } from "./dom.js";
import { bytes, duration, whole } from "./format.js";
import { sum } from "./history.js";

/** @param {Rebalance} change */
export function rebalanceProgress({ number, direction, descriptions, phases, bytes_left, left_ms }) {
  const total = sum(Object.values(phases));
  const rest = Object.entries({
    copying: phases.pending,
    switching: phases.switched,
    draining: phases.draining,
    waiting: phases.to_do,
  }).flatMap(([phase, partitions]) => (partitions ? `${whole(partitions)} ${phase}` : []));
  if (bytes_left) rest.push(`${bytes(bytes_left)} to copy`);
  if (left_ms) rest.push(`about ${duration(left_ms / 1000)} left`);
  const state = direction === "turning_back" ? " is rolling back" : "";
  return h(
    "section",
    { class: "card rebalance", "aria-label": "Rebalance" },
    h("h2", {}, `Rebalance ${number}${state}: ${descriptions.join(", ")}`),
    h("progress", { max: Math.max(1, total), value: phases.done, "aria-label": "Partitions moved" }),
    hint([`${whole(phases.done)} of ${whole(total)} partitions moved`, ...rest].join(" · ")),
  );
}
