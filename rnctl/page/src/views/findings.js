// Findings, as `rnctl doctor` prints them.

/** @import { Content } from "../dom.js" */
import { h } from "../dom.js";
import { worstFirst } from "../health.js";
import * as live from "../live.js";
import { link, matches } from "../route.js";
import { badge, loaded, muted, none, paged, panel, table } from "../widgets.js";

/** @type {() => Content} */
export const findingsView = () =>
  loaded(live.diagnosis(), ({ Findings, Skipped }) => {
    const findings = Findings.filter(({ Code, Where, Message, Nodes, Affects, Explains }) =>
      matches(Code, Where, Message, ...Nodes, ...Affects, ...Explains.map((effect) => effect.Code)),
    );
    return h(
      "div.view",
      {},
      findings.length === 0
        ? panel("Findings", "From what the nodes know already; rnctl doctor probes anew", none("findings"))
        : paged(
            worstFirst(findings, (finding) => finding.Severity),
            (shown) => h("div.view", {}, shown.map(card)),
          ),
      Skipped.length > 0 &&
        panel(
          "Checks that could not run",
          Skipped.length,
          table(Skipped, (check) => check.Node, {
            Node: (check) => check.Node,
            Check: (check) => check.Check,
            Reason: (check) => check.Reason,
          }),
        ),
    );
  });

/** @type {(finding: Finding) => Element} */
const headline = ({ Severity, Code, Where, Message }) =>
  h("div.title", {}, badge(Severity, Code), h("b", {}, Where), h("span", {}, Message));

/** @param {Finding} finding */
export const findingLink = (finding) =>
  h(
    "a.panel.card.finding",
    { class: finding.Severity, href: link("findings", { filter: finding.Code }) },
    headline(finding),
  );

/** @param {Finding} finding */
function card(finding) {
  /** @type {Record<string, Content[]>} */
  const parts = {
    Evidence: finding.Evidence,
    Affects: finding.Affects,
    Explains: finding.Explains.map(({ Code, Where, Message }) => [badge("idle", Code), ` ${Where}: ${Message}`]),
    Advice: finding.Help ? [finding.Help] : [],
    Repair: finding.Repairs.map(({ Node, Command }) => [muted(`on ${Node || "a manager"}`), h("pre", {}, Command)]),
  };
  return h(
    "article.panel.card.finding",
    { class: finding.Severity, "data-key": `${finding.Code} ${finding.Where}` },
    headline(finding),
    h(
      "dl",
      {},
      Object.entries(parts).map(
        ([term, lines]) => lines.length > 0 && [h("dt", {}, term), ...lines.map((line) => h("dd", {}, line))],
      ),
    ),
  );
}
