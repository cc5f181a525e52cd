// The maps of who talks to whom and of networks, and the counts behind them.

/** @import { Content } from "../dom.js" */
/** @import { Graph, Vertex } from "../graph.js" */
/** @import { Cluster } from "../live.js" */
import { diagram } from "../diagram.js";
import { h } from "../dom.js";
import { ago, plural } from "../format.js";
import { MAX_VERTICES, around, byStack, drawable, endName, failures, flowKey, membership, traffic } from "../graph.js";
import { worstFirst } from "../health.js";
import * as live from "../live.js";
import { here, link, matches, route } from "../route.js";
import { badge, dot, loaded, modes, muted, networkChip, none, notice, panel, table } from "../widgets.js";
import { border } from "./border.js";

/** The vertices of a map that shares its view with other things. */
const SMALL = 12;

/** How many networks, and how many vertices without an edge, are named below a map. */
const NAMED = 12;

/** @type {(cluster: Cluster) => Content} */
export function mapView(cluster) {
  const { mode, stack } = route.options;
  /** @param {Graph} graph */
  const draw = (graph) => {
    const chosen = around(graph, (vertex) => matches(vertex.name) && (!stack || vertex.stack === stack));
    return figure(cluster, chosen, MAX_VERTICES, (vertex) => vertex.stack === stack);
  };
  const controls = [
    stack && h("a.chip", { href: here({ stack: "" }), title: "Show all stacks" }, `stack ${stack} ✕`),
    modes({ "": "Connections", networks: "Networks" }),
    zoomControl(),
  ];
  if (mode === "networks") return h("div.tall", {}, panel("Networks", controls, draw(membership(cluster))));
  const flows = live.flows().value;
  return [
    h("div.tall", {}, panel("Who talks to whom", controls, withTraffic(cluster, draw))),
    flows && counts(cluster, flows),
    flows?.Crossings &&
      border(flows.Crossings.filter((seen) => concerns(cluster, seen.Remote, endName(seen.From), endName(seen.To)))),
  ];
}

/** @param {Cluster} cluster */
export const smallMap = (cluster) =>
  panel(
    "Who talks to whom",
    h("a", { href: link("map") }, "Open the map"),
    withTraffic(cluster, (graph) => figure(cluster, graph, SMALL, () => false)),
  );

/** @type {(cluster: Cluster, service: Service) => Element} */
export function neighbourhood(cluster, service) {
  /** @param {Vertex} vertex */
  const isIt = (vertex) => vertex.kind === "service" && vertex.name === service.Name;
  const more = h("a", { href: link("map", { filter: service.Name }) }, "Open the map");
  return panel(
    "Connections",
    more,
    withTraffic(cluster, (graph) => figure(cluster, around(graph, isIt), SMALL, isIt)),
  );
}

/** @type {(cluster: Cluster, draw: (graph: Graph) => Element) => Element} */
function withTraffic(cluster, draw) {
  const source = live.flows();
  return loaded(source, ({ Flows, Unanswered, Uncounted }) => [
    gaps([...Unanswered, ...Uncounted]),
    draw(traffic(cluster, Flows, source.previous?.Flows)),
  ]);
}

/** @type {(cluster: Cluster, whole: Graph, maxVertices: number, staysOpen: (vertex: Vertex) => boolean) => Element} */
function figure(cluster, whole, maxVertices, staysOpen) {
  const { mode, filter, zoom } = route.options;
  const graph = drawable(
    byStack(whole, staysOpen, (stack) => link("map", { mode, filter, stack })),
    maxVertices,
  );
  const networks = [...new Set(graph.vertices.flatMap((vertex) => vertex.networks))];
  /** @type {<T>(label: string, items: T[], chip: (item: T) => Element) => Content} */
  const legend = (label, items, chip) =>
    items.length > 0 &&
    h(
      "span.chips",
      {},
      muted(label),
      items.slice(0, NAMED).map(chip),
      items.length > NAMED && muted(`+${items.length - NAMED}`),
    );
  return h(
    "figure",
    {},
    graph.edges.length === 0
      ? none(mode ? "services on networks" : "connections")
      : diagram(cluster, graph, Number(zoom)),
    h(
      "figcaption",
      {},
      !mode && legend("Networks", networks, (network) => networkChip(cluster, network)),
      legend(
        "On their own",
        worstFirst(graph.alone, ({ tone }) => tone),
        ({ href, tone, name }) => h("a.chip", { href }, dot(tone), name),
      ),
      graph.omitted > 0 &&
        muted(`${plural(graph.omitted, "line")} left out${route.view === "map" ? ": use the filter" : ""}`),
    ),
  );
}

/** @param {Flows["Unanswered"]} nodes */
function gaps([first, ...others]) {
  const more = others.length > 0 ? ` and ${plural(others.length, "other node")}` : "";
  return first && notice("warning", `Without the counts of ${first.Node} (${first.Error})${more}.`);
}

function zoomControl() {
  const zoom = Number(route.options.zoom) || 1;
  /** @param {number} factor */
  const by = (factor) => here({ zoom: Math.min(2, Math.max(0.1, zoom * factor)).toFixed(2) });
  return h(
    "span.switch",
    {},
    h("a", { href: by(0.7), "aria-label": "Zoom out" }, "−"),
    h("a", { href: here({ zoom: "" }) }, "Reset"),
    h("a", { href: by(1 / 0.7), "aria-label": "Zoom in" }, "+"),
  );
}

/**
 * Whether a row with these names passes the filter, and belongs to the chosen stack.
 * @type {(cluster: Cluster, ...names: string[]) => boolean}
 */
function concerns(cluster, ...names) {
  const { stack } = route.options;
  const isInStack = () => cluster.Services.some((service) => service.Stack === stack && names.includes(service.Name));
  return matches(...names) && (!stack || isInStack());
}

/** @type {(cluster: Cluster, flows: Flows) => Element} */
function counts(cluster, { Flows, Unresolved, Drops }) {
  /** @param {string[]} names */
  const isWanted = (...names) => concerns(cluster, ...names);
  const flows = Flows.filter((flow) => isWanted(endName(flow.From), endName(flow.To)));
  flows.sort((a, b) => failures(b) - failures(a) || b.Opened - a.Opened);
  const names = Unresolved.filter((name) => isWanted(endName(name.From), name.Name));
  const drops = Drops.filter((drop) => drop.Packets > 0 && matches(drop.Node, drop.Reason));
  return h(
    "div.columns.top",
    {},
    panel(
      "Connections",
      `${flows.length} in the last 10 minutes`,
      flows.length === 0
        ? none("connections")
        : table(flows, flowKey, {
            From: (flow) => endName(flow.From),
            To: (flow) => endName(flow.To),
            Ports: (flow) => flow.Ports.join(", "),
            Opened: (flow) => flow.Opened.toLocaleString("en"),
            Refused: (flow) => flow.Refused > 0 && badge("error", flow.Refused.toLocaleString("en")),
            "No answer": (flow) => flow.Failed > 0 && badge("error", flow.Failed.toLocaleString("en")),
          }),
    ),
    h(
      "div.view",
      {},
      panel(
        "Names that did not resolve",
        null,
        names.length === 0
          ? none("names")
          : table(names, (name) => name.Name, {
              From: (name) => endName(name.From),
              Name: (name) => [h("code", {}, name.Name), h("p.muted", {}, name.Cause)],
              Times: (name) => name.Count,
              Last: (name) => h("time", {}, ago(name.LastSeen)),
            }),
      ),
      panel(
        "Dropped packets",
        null,
        drops.length === 0
          ? none("drops")
          : table(drops, (drop) => drop.Node, {
              Node: (drop) => drop.Node,
              Reason: (drop) => drop.Reason,
              Packets: (drop) => drop.Packets,
            }),
      ),
    ),
  );
}
