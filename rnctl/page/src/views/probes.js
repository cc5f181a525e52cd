// The matrix of probes: a row for each sender, a column for each receiver.

/** @import { Content } from "../dom.js" */
/** @import { Cluster } from "../live.js" */
import { h } from "../dom.js";
import { milliseconds } from "../format.js";
import * as live from "../live.js";
import { link, matches } from "../route.js";
import { badge, dot, empty, loaded, muted, none, panel, table } from "../widgets.js";

const MAX_NODES = 48;

/** With more nodes than this, cells have a colour but no number. */
const DENSE = 16;

/** @type {(cluster: Cluster) => Content} */
export function probesView(cluster) {
  const failed =
    live.diagnosis().value?.Paths.filter((path) => path.Code && matches(path.From, path.To, path.Code)) ?? [];
  return [
    probesPanel(cluster, MAX_NODES, "Through the overlay, from each row to each column"),
    failed.length > 0 &&
      panel(
        "Failing paths",
        failed.length,
        table(failed, (path) => `${path.From} ${path.To}`, {
          From: (path) => path.From,
          To: (path) => path.To,
          Cause: (path) => h("a", { href: link("findings", { filter: path.Code }) }, badge("error", path.Code)),
        }),
      ),
  ];
}

/** @type {(cluster: Cluster, most: number, aside: Content) => Element} */
export const probesPanel = (cluster, most, aside) =>
  panel(
    "Probes",
    aside,
    loaded(live.diagnosis(), ({ Paths }) =>
      matrix(
        cluster.Nodes.map((node) => node.Name),
        Paths,
        most,
      ),
    ),
  );

/** @type {(all: string[], paths: ProbedPath[], most: number) => Element} */
function matrix(all, paths, most) {
  if (all.length < 2) return empty("Probes begin when a second node joins.");
  const failures = Map.groupBy(
    paths.flatMap((path) => (path.Code ? [path.From, path.To] : [])),
    (name) => name,
  );
  /**
   * If not all fit, those with the most failures.
   * @param {string[]} names
   */
  const fitting = (names) => {
    const kept = names
      .toSorted((a, b) => (failures.get(b)?.length ?? 0) - (failures.get(a)?.length ?? 0))
      .slice(0, most);
    return names.filter((name) => kept.includes(name));
  };
  const [senders, receivers] = [fitting(all.filter((name) => matches(name))), fitting(all)];
  if (senders.length === 0) return none("nodes");
  const byPair = new Map(paths.map((path) => [`${path.From} ${path.To}`, path]));
  const isDense = receivers.length > DENSE;
  const rows = senders.map((from) =>
    h(
      "tr",
      {},
      h("th", { scope: "row", title: from }, from),
      receivers.map((to) => (from === to ? h("td") : cell(`${from} → ${to}`, byPair.get(`${from} ${to}`), isDense))),
    ),
  );
  const headings = h(
    "tr",
    {},
    h("th", { scope: "row" }, "from \\ to"),
    receivers.map((to) => h("th", { scope: "col", title: to }, to)),
  );
  return h(
    "figure",
    {},
    h("div.centre", {}, h("table.matrix", { class: isDense && "dense" }, headings, rows)),
    h(
      "figcaption",
      {},
      muted(dot("ok"), isDense ? "works" : "round trip, ms"),
      muted(dot("error"), "fails"),
      muted(dot("idle"), "not probed"),
      all.length > most && muted(`${most} of ${all.length} nodes`),
    ),
  );
}

/** @type {(pair: string, path: ProbedPath | undefined, isDense: boolean) => Element} */
function cell(pair, path, isDense) {
  if (!path) return h("td.idle", { title: `${pair}: not probed yet` });
  if (path.Code)
    return h(
      "td.error",
      { title: `${pair}: ${path.Code}` },
      h("a", { href: link("findings", { filter: path.Code }) }, "✕"),
    );
  // If the way back fails, this direction works but has no round trip.
  if (!path.RttMicros) return h("td.ok", { title: `${pair}: works` }, !isDense && "✓");
  const time = milliseconds(path.RttMicros);
  const way = path.Way ? `, ${path.Way}` : "";
  return h("td.ok", { title: `${pair}: ${time} ms${way}` }, !isDense && time + (path.Way === "direct" ? "" : way));
}
