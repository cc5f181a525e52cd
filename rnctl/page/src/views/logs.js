// The log of a service, from all its tasks.

/** @import { Content } from "../dom.js" */
/** @import { Cluster } from "../live.js" */
import { h } from "../dom.js";
import { clock } from "../format.js";
import { serviceTone } from "../health.js";
import * as live from "../live.js";
import { link, matches, route } from "../route.js";
import { dot, empty, hue, loaded, none, panel } from "../widgets.js";
import { nodeName, taskName } from "./tasks.js";

// eslint-disable-next-line no-control-regex -- colours and cursor movements begin with ESC
const TERMINAL_CODES = /\x1b\[[0-9;?]*[A-Za-z]/g;

/**
 * The filter narrows the services until one is chosen, and then its lines.
 * @type {(cluster: Cluster) => Content}
 */
export function logsView(cluster) {
  const chosen = cluster.service.get(route.options.id ?? "");
  const choices = cluster.Services.filter((service) => chosen || matches(service.Name)).map((service) =>
    h(
      "a",
      { href: link("logs", { id: service.Id }), "aria-current": service === chosen && "true" },
      dot(serviceTone(service)),
      service.Name,
    ),
  );
  return h(
    "div.logs",
    {},
    h("div.panel.choices", {}, choices.length === 0 ? none("services") : choices),
    chosen
      ? logPanel(cluster, chosen, h("a", { href: link("services", { id: chosen.Id }) }, chosen.Name))
      : panel("Log", null, empty("Choose a service to follow its log.")),
  );
}

/** @type {(cluster: Cluster, service: Service, aside: Content) => Element} */
export function logPanel(cluster, service, aside) {
  const tasks = new Map(live.history(service).value?.map((task) => [task.Id, task]));
  /** @param {LogLine} line */
  const row = (line) => {
    const task = tasks.get(line.Task);
    const origin = `${task ? taskName(cluster, task) : line.Task.slice(0, 12)}@${nodeName(cluster, line.Node)}`;
    const text = line.Text.replace(TERMINAL_CODES, "");
    if (!matches(origin, text)) return [];
    return h(
      "p",
      { "data-key": line.Time, class: line.Stderr && "stderr" },
      h("time", {}, clock(line.Time)),
      " ",
      h("span.origin", { class: hue(task?.Slot ?? 0) }, origin),
      " ",
      text,
    );
  };
  return panel(
    "Log",
    aside,
    loaded(live.logs(service), (lines) => {
      const rows = lines.flatMap(row);
      return rows.length === 0 ? none("lines") : h("div.log", { tabindex: 0 }, h("div", {}, rows));
    }),
  );
}
