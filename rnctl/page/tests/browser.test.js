// The page in Chromium, over a daemon that says what the test needs.

/** @import { Page } from "playwright-core" */
import assert from "node:assert/strict";
import { after, describe, it } from "node:test";
import { Daemon, flow } from "./daemon.js";
import { go, launch, see, serve, until, visit } from "./harness.js";

const browser = await launch();

/** @type {(name: string, steps: (page: Page, daemon: Daemon) => Promise<void>) => void} */
function scenario(name, steps) {
  it(name, async (t) => {
    const daemon = new Daemon();
    daemon.addNode("host1");
    daemon.addNode("host2");
    await daemon.start();
    t.after(() => daemon.remove());
    await visit(browser, await serve(t, daemon.host), (page) => steps(page, daemon));
  });
}

describe("the page", () => {
  after(() => browser.close());

  scenario("follows changes, and keeps what the user has selected", async (page, daemon) => {
    await see(page, ".empty", "No services.");
    await (await see(page, "code", "192.0.2.1")).selectText();
    const web = daemon.addService("web", { replicas: 3 });
    web.UpdateStatus = { State: "updating" };
    daemon.state.tasks[0].Spec.ContainerSpec.Image = "app:0";
    daemon.addService("db");
    daemon.state.nodes[1].Spec.Availability = "drain";
    daemon.state["rn/load"].Nodes.node0.Average = 3.5;
    daemon.state["rn/flows"].Flows.push(flow("web", "db", 1200, 7));
    daemon.state["rn/doctor"].Paths.push(
      { From: "host1", To: "host2", Code: "vxlan-blocked", RttMicros: 0 },
      { From: "host2", To: "host1", Code: "", RttMicros: 250 },
    );
    daemon.event("service", "update", { name: "web", "replicas.old": "2", "replicas.new": "3" });
    await see(page, "tr", /web.*updating2 of 3/);
    await see(page, ".card", /host1.*3.50 \/ 4 CPUs.*2.0 \/ 8.0 GiB.*web\.1/);
    await see(page, ".card", /host2.*drain/);
    await see(page, ".edge", "1200 opened, 7 failed");
    await see(page, ".matrix tr", "host1✕");
    await see(page, ".matrix tr", "host20.25");
    assert.equal(await page.evaluate(() => String(getSelection())), "192.0.2.1");
    await go(page, "events");
    await see(page, "tr", "replicas 2 → 3");
  });

  scenario("keeps the end of a log, and stops following when it is left", async (page, daemon) => {
    daemon.addService("web");
    await go(page, "logs");
    await (await see(page, ".choices a", "web")).click();
    await see(page, ".empty", "No lines.");
    for (let line = 1; line <= 3000; line++) daemon.log(`\x1b[32mline\x1b[0m ${line}`);
    const last = await see(page, ".log p", "web.1@host1 line 3000");
    assert(await last.evaluate((line) => line.getBoundingClientRect().bottom <= innerHeight));
    assert.equal(await page.locator(".log p").count(), 1000);
    await go(page, "nodes");
    await until(() => daemon.streams.logs.followers.size === 0);
  });

  scenario("shows users' text as text", async (page, daemon) => {
    const text = `"'><u id=made>&lt;</u>`;
    daemon.addNode(text);
    const service = daemon.addService(text, { image: text, stack: text, networks: [daemon.addNetwork(text)] });
    service.UpdateStatus = { State: "paused", Message: text };
    service.Rn = {
      Conditions: [{ Code: text, Severity: text, Message: text, Help: text }],
      UpdateFailure: { TaskName: text, Error: text },
    };
    daemon.addVolume("node0", text, { stack: text, service: service.ID });
    daemon.state.tasks[0].Status.Err = text;
    daemon.state["rn/flows"].Flows.push(flow(text, "db", 1));
    daemon.state["rn/doctor"].Findings.push({
      Code: "vxlan-blocked",
      Severity: "error",
      Where: text,
      Nodes: [text],
      Message: text,
      Evidence: [text],
      Affects: [text],
      Help: text,
      Repairs: [{ Node: text, Command: text }],
      Explains: [],
    });
    daemon.event("service", "create", { name: text });
    daemon.log(text);
    /** @param {string} selector */
    const isText = async (selector) => {
      await see(page, selector, text);
      assert.equal(await page.locator("#made").count(), 0);
    };
    const places = {
      overview: ".finding",
      nodes: ".name",
      map: "svg text",
      probes: "th",
      findings: "pre",
      events: "td",
      stacks: ".name",
      volumes: "td",
      services: ".network",
    };
    for (const [view, selector] of Object.entries(places)) {
      await go(page, view);
      await isText(selector);
    }
    await page.locator("a.name").click();
    for (const selector of ["h1", ".notice", "td:last-child", ".log p"]) await isText(selector);
  });

  scenario("finds one of 500 services", async (page, daemon) => {
    const { Flows } = daemon.state["rn/flows"];
    for (let index = 0; index < 50; index++) {
      const stack = `team${index}`;
      const networks = [daemon.addNetwork(`${stack}_default`)];
      for (let part = 0; part < 10; part++) {
        daemon.addService(`${stack}_part${part}`, { stack, networks });
        Flows.push(flow(part ? `${stack}_part${part >> 1}` : `team${index >> 2}_part9`, `${stack}_part${part}`, 10));
      }
    }
    daemon.state.services[499].ServiceStatus.RunningTasks = 0;
    await see(page, ".tile", "499 of 500");
    await go(page, "services");
    await see(page, "tbody tr:first-child", "team49_part9");
    await (await see(page, ".more", "100 of 500")).click();
    await see(page, ".more", "200 of 500");
    await page.keyboard.type("/team37 part4");
    await see(page, "tbody tr:only-child", "team37_part4");

    await go(page, "map");
    const broken = await see(page, ".vertex.error", /team49.*10 services/);
    assert.equal(await page.locator(".vertex").count(), 50);
    await broken.click();
    await see(page, ".vertex.error", "team49_part9");
    assert.equal(await page.locator(".vertex").count(), 11);
    await (await see(page, ".switch a", "Networks")).click();
    await see(page, ".vertex", "10.0.49.0/24");

    // Without stacks nothing can be folded, and refusals must be among what is drawn.
    for (const service of daemon.state.services) service.Spec.Labels = {};
    Flows.push(flow("team9_part8", "team8_part8", 0, 3));
    await go(page, "map");
    await see(page, "figcaption", "lines left out");
    await see(page, ".edge.error", "3 failed");
  });

  scenario("draws stacks as groups and ports on edges, also at a phone's width", async (page, daemon) => {
    for (const name of ["web", "db"]) daemon.addService(`shop_${name}`, { stack: "shop" });
    daemon.addService("proxy");
    daemon.state["rn/flows"].Flows.push(
      { ...flow("shop_web", "shop_db", 5), Ports: [5432] },
      flow("proxy", "shop_web", 9),
    );
    Object.assign(daemon.state.tasks[0].Status, { State: "failed", Err: "task: non-zero exit (3)" });
    daemon.state["rn/flows"].Crossings.push({
      From: { Kind: "service", Name: "shop_web" },
      To: { Kind: "outside", Name: "" },
      Remote: "pay.example.com",
      Addresses: ["203.0.113.10"],
      Protocol: "tcp",
      Port: 443,
      Verdict: "refused",
      Count: 3,
      LastSeen: new Date().toISOString(),
      Help: "allow it with: rnctl service update --allow-to-add pay.example.com:443 shop_web",
    });
    await go(page, "map");
    await see(page, "tr", /shop_web.*pay\.example\.com.*443\/tcp.*refused.*--allow-to-add/);
    await see(page, ".edge .ports", ":5432");
    await see(page, ".group", "shop");
    await go(page, "events");
    await see(page, "tr", /task shop_web\.1failed.*non-zero exit \(3\)/);
    await page.setViewportSize({ width: 360, height: 740 });
    for (const view of [
      "overview",
      "nodes",
      "stacks",
      "services",
      "volumes",
      "map",
      "probes",
      "findings",
      "events",
      "logs",
    ]) {
      await go(page, view);
      await see(page, "nav a[aria-current]", view);
      assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), view);
    }
  });

  scenario("leads from a stack to its volumes, and to why its update failed", async (page, daemon) => {
    const web = daemon.addService("shop_web", { stack: "shop" });
    const db = daemon.addService("shop_db", { stack: "shop", replicas: 1 });
    daemon.addService("proxy");
    web.Spec.TaskTemplate.Resources = { Limits: { NanoCPUs: 5e8, MemoryBytes: 256 * 2 ** 20 } };
    web.UpdateStatus = { State: "rollback_completed" };
    web.Rn = {
      UpdateFailure: { TaskName: "shop_web.1", NodeID: "node1", Image: "app:2", Error: "no table", ExitCode: 3 },
    };
    const [running] = daemon.state.tasks;
    const Status = { ...running.Status, State: "failed", Err: "task: non-zero exit (3)" };
    daemon.state.tasks.push({ ...running, ID: "ended", DesiredState: "shutdown", Status });
    daemon.addVolume("node0", "shop_data", { stack: "shop", service: db.ID });
    daemon.addVolume("node1", "shop_data", { stack: "shop" });
    daemon.addVolume("node1", "a".repeat(64));
    daemon.addNode("host3");
    delete daemon.ofNode.node2.volumes;

    await go(page, "volumes");
    await see(page, "tr", /shop_datahost1host2.*shop_db/);
    await see(page, "summary", "1 anonymous volume");
    await see(page, ".notice", "host3");
    await go(page, "stacks");
    await (await see(page, "tr:only-child", /shop3\/3.*rolled back/)).locator("a.name").click();
    await see(page, ".notice", /shop_web failed: no table\s+task shop_web\.1 · on host2 · app:2 · exit code 3/);
    await see(page, "tr", "shop_data");
    await (await see(page, "a.name", "shop_web")).click();
    await see(page, ".facts", "Limits0.5 CPUs · 256 MiB");
    const fold = await see(page, "summary", /1 ended task 1 failed.*non-zero exit \(3\)/);
    assert.equal(await page.locator('[aria-label="Tasks"] tbody tr:visible').count(), 2);
    await fold.click();
    running.Status.Err = "drawn again";
    await see(page, "td", "drawn again");
    assert.equal(await page.locator('[aria-label="Tasks"] tbody tr:visible').count(), 3);

    daemon.event("service", "update", { name: "shop_web", changed: "Args,Env.DEBUG", "updatestate.new": "updating" });
    await go(page, "events");
    await see(page, "tr", "changed Args, Env.DEBUG · state updating");
  });

  scenario("counts acknowledged findings, and folds them away", async (page, daemon) => {
    const finding = { Code: "cpu-throttled", Severity: "warning", Where: "service batch", Reason: "it may be slow" };
    daemon.state["rn/doctor"].Acknowledged = [finding];
    daemon.state["rn/doctor"].Findings = [{ Code: "tasks-completed", Severity: "info" }];
    await see(page, ".tile", "0 to look at · 1 note · 1 acknowledged");
    assert.equal(await page.title(), "rn · overview");
    await go(page, "findings");
    assert.equal(await page.locator(".finding:visible").count(), 1);
    await (await see(page, "summary", "1 acknowledged finding")).click();
    await see(page, ".finding.idle", /cpu-throttled.*it may be slow/);
  });

  scenario("says what it does not know, and recovers", async (page, daemon) => {
    await see(page, "output", "Live");
    daemon.stop();
    await see(page, "main > .notice", "Is rnd running?");
    delete daemon.state["rn/doctor"];
    daemon.headers["Rn-Stale"] = "5000";
    daemon.event("node", "update", { name: "meanwhile" });
    await daemon.start();
    await see(page, "output", "No leader");
    await see(page, ".notice", "does not report findings");
    await see(page, ".tile", /Findings.*unknown/);
    await see(page, "td", "meanwhile");
  });

  scenario("is light or dark as the system is, or as the user says", async (page) => {
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await page.emulateMedia({ colorScheme: "dark" });
    assert.notEqual(await background(), light);
    await page.getByRole("button", { name: "Light or dark" }).click();
    await page.reload();
    assert.equal(await background(), light);
  });
});
