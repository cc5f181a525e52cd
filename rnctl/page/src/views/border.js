// Connections to the outside, and what rules have refused or audited.

import { h } from "../dom.js";
import { ago } from "../format.js";
import { endName } from "../graph.js";
import { badge, panel, table } from "../widgets.js";

/** @type {(end: End, seen: Crossing) => string} */
const name = (end, seen) => (end.Kind === "outside" ? seen.Remote : endName(end));

/** @type {(seen: Crossing) => string} */
const port = (seen) => (seen.Port === 0 ? seen.Protocol : `${seen.Port}/${seen.Protocol}`);

/**
 * Containers' refusals come first, and the scanners of published ports last.
 * @type {(seen: Crossing) => number}
 */
function rank(seen) {
  if (seen.From.Kind === "outside") return 2;
  return seen.Verdict === "allowed" ? 1 : 0;
}

/** @type {(crossings: Crossing[]) => Element | false} */
export function border(crossings) {
  const rows = crossings.toSorted((a, b) => rank(a) - rank(b) || b.Count - a.Count);
  return (
    rows.length > 0 &&
    panel(
      "At the border",
      `${rows.length} in the last 10 minutes`,
      table(rows, (seen) => `${name(seen.From, seen)} ${name(seen.To, seen)} ${port(seen)} ${seen.Verdict}`, {
        From: (seen) => name(seen.From, seen),
        To: (seen) => [name(seen.To, seen), h("p.muted", {}, seen.Addresses.join(", "))],
        Port: port,
        Verdict: (seen) => [
          seen.Verdict === "allowed"
            ? seen.Verdict
            : badge(seen.Verdict === "refused" ? "error" : "warning", seen.Verdict),
          seen.Help && h("p.muted", {}, seen.Help),
        ],
        Times: (seen) => seen.Count.toLocaleString("en"),
        Last: (seen) => h("time", {}, ago(seen.LastSeen)),
      }),
    )
  );
}
