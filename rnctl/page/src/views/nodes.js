// Nodes, with their load and their tasks.

/** @import { Content } from "../dom.js" */
/** @import { Cluster } from "../live.js" */
import { h } from "../dom.js";
import { gibibytes, plural } from "../format.js";
import { nodeTone, taskTone, worstFirst } from "../health.js";
import * as live from "../live.js";
import { link, matches, route } from "../route.js";
import { badge, bar, conditionNotice, dot, empty, muted, none, paged, panel } from "../widgets.js";
import { taskName, taskSquares, taskTable } from "./tasks.js";

/** More tasks than this are squares without names. */
const NAMED_TASKS = 12;

/** @type {(cluster: Cluster) => Content} */
export function nodesView(cluster) {
  if (route.options.id) return oneNode(cluster, route.options.id);
  const nodes = cluster.Nodes.filter((node) =>
    matches(node.Name, node.Address, node.Role, node.State, node.Availability, ...node.Holds),
  );
  const waiting = cluster.tasksOn.get("");
  return [
    nodes.length === 0 ? none("nodes") : paged(worstFirst(nodes, nodeTone), (shown) => nodeCards(cluster, shown)),
    waiting && panel("Tasks without a node", waiting.length, taskTable(cluster, waiting)),
  ];
}

/** @type {(cluster: Cluster, id: string) => Content} */
function oneNode(cluster, id) {
  const node = cluster.node.get(id);
  if (!node) return empty("This node is no longer in the swarm.");
  const tasks = (cluster.tasksOn.get(id) ?? []).filter((task) =>
    matches(taskName(cluster, task), task.State, task.Image),
  );
  return [
    card(node, muted(`Version ${node.Version} · ID ${node.Id}`)),
    node.Conditions.map(conditionNotice),
    panel("Tasks", tasks.length, taskTable(cluster, worstFirst(tasks, taskTone), live.usage("node", node.Id).value)),
  ];
}

/** @type {(cluster: Cluster, nodes: SwarmNode[]) => Element} */
export const nodeCards = (cluster, nodes) =>
  h(
    "div.cards",
    {},
    nodes.map((node) => card(node, tasksOn(cluster, node))),
  );

/** @type {(node: SwarmNode, footer: Content) => Element} */
function card(node, footer) {
  const codes = new Map(node.Conditions.map((condition) => [condition.Code, condition.Severity]));
  return h(
    "section.panel.card",
    { "aria-label": node.Name, "data-key": node.Id },
    h(
      "div.title",
      {},
      h("a.name", { href: link("nodes", { id: node.Id }) }, dot(nodeTone(node)), node.Name),
      badge(node.Leader ? "info" : "idle", node.Leader ? "leader" : node.Role),
      node.State !== "ready" && badge("error", node.State),
      node.Unreachable && badge("error", "unreachable"),
      node.Availability !== "active" && badge("warning", node.Availability),
      [...codes].map(([code, severity]) => code && badge(severity, code)),
      node.Holds.map((address) => badge("info", `holds ${address}`)),
      h("code.aside", {}, node.Address),
    ),
    gauges(node),
    footer,
  );
}

/** @param {SwarmNode} node */
function gauges(node) {
  const { value, error } = live.load();
  const load = value?.Nodes[node.Id];
  if (error || !load) return muted(`Load unknown. ${error ?? value?.Unanswered[node.Id] ?? ""}`);
  /** @type {(label: string, used: number, all: number, text: string) => Content} */
  const gauge = (label, used, all, text) => [
    muted(label),
    bar(used > 0.9 * all ? "warning" : "info", used, all, label),
    h("span", {}, text),
  ];
  const cpus = node.NanoCpus / 1e9;
  return h(
    "div.gauges",
    {},
    gauge("Load", load.Average, cpus, `${load.Average.toFixed(2)} / ${plural(cpus, "CPU")}`),
    gauge("Memory", load.MemoryUsed, node.Memory, `${gibibytes(load.MemoryUsed)} / ${gibibytes(node.Memory)} GiB`),
  );
}

/** @type {(cluster: Cluster, node: SwarmNode) => Element} */
function tasksOn(cluster, node) {
  const tasks = cluster.tasksOn.get(node.Id)?.filter((task) => task.State !== "complete") ?? [];
  if (tasks.length === 0) return muted("No tasks");
  if (tasks.length > NAMED_TASKS) return taskSquares(cluster, tasks, 100);
  return h(
    "div.chips",
    {},
    tasks.map((task) =>
      h(
        "a.chip",
        { href: link("services", { id: task.Service }), title: task.State },
        dot(taskTone(task)),
        taskName(cluster, task),
      ),
    ),
  );
}
