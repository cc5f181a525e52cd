// A daemon that answers from memory, for what a real one cannot be made to say, or only slowly.

import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";

/** @import { IncomingMessage, ServerResponse } from "node:http" */

/** In every place of the answers that the page must not get. */
export const PRIVATE = "hunter2";

/** @type {(from: string, to: string, opened: number, refused?: number) => object} */
export const flow = (from, to, Opened, Refused = 0) => ({
  From: { Kind: "service", Name: from },
  To: { Kind: "service", Name: to },
  Opened,
  Refused,
  Failed: 0,
});

export class Daemon {
  /**
   * The answers, by path. Tests change them as they like.
   * @type {Record<string, any>}
   */
  state = {
    _ping: "OK",
    nodes: [],
    services: [],
    tasks: [],
    networks: [],
    "rn/doctor": { Nodes: [], Findings: [], Skipped: [], Paths: [] },
    "rn/flows": { Flows: [], Crossings: [], Unresolved: [], Drops: [], Unanswered: [], Uncounted: [] },
    "rn/load": { Nodes: {}, Unanswered: {} },
  };
  /**
   * The answers of single nodes, by id and path.
   * @type {Record<string, Record<string, any>>}
   */
  ofNode = {};
  /** @type {Record<string, string>} */
  headers = { "Api-Version": "1.47", Server: "rn/0.1.0", "Rn-Forwards": "1" };
  /** @type {string[]} */
  requests = [];
  /** @type {Record<string, { past: Buffer[], followers: Set<ServerResponse> }>} */
  streams = { events: { past: [], followers: new Set() }, logs: { past: [], followers: new Set() } };

  #server = createServer((request, response) => this.#answer(request, response));
  #dir = mkdtempSync(`${tmpdir()}/rn-page-`);
  host = `unix://${this.#dir}/rn.sock`;

  async start() {
    await once(this.#server.listen(`${this.#dir}/rn.sock`), "listening");
  }

  stop() {
    this.#server.close();
    this.#server.closeAllConnections();
  }

  remove() {
    this.stop();
    rmSync(this.#dir, { recursive: true });
  }

  /** @param {string} name */
  addNode(name) {
    const index = this.state.nodes.length;
    const node = {
      ID: `node${index}`,
      Spec: { Role: index === 0 ? "manager" : "worker", Availability: "active", Labels: { key: PRIVATE } },
      Description: { Hostname: name, Resources: { NanoCPUs: 4e9, MemoryBytes: 8 * 2 ** 30 } },
      Status: { State: "ready", Addr: `192.0.2.${index + 1}` },
      ManagerStatus: index === 0 ? { Leader: true } : null,
    };
    this.state.nodes.push(node);
    this.ofNode[node.ID] = { volumes: { Volumes: [] }, "containers/json": [] };
    this.state["rn/load"].Nodes[node.ID] = { Average: 1.25, MemoryUsed: 2 ** 31 };
  }

  /** @param {string} name */
  addNetwork(name) {
    const index = this.state.networks.length;
    this.state.networks.push({
      Id: `network${index}`,
      Name: name,
      Driver: "overlay",
      IPAM: { Config: [{ Subnet: `10.0.${index}.0/24` }] },
    });
    return `network${index}`;
  }

  /**
   * @param {string} name
   * @param {{ replicas?: number, stack?: string, image?: string, networks?: string[] }} options
   */
  addService(name, { replicas = 2, stack = "", image = "app:1", networks = [] } = {}) {
    const { nodes, services, tasks } = this.state;
    const ID = `service${services.length}`;
    const template = {
      ContainerSpec: { Image: image, Env: [`PASSWORD=${PRIVATE}`], Args: [PRIVATE] },
      Networks: networks.map((Target) => ({ Target })),
    };
    const Spec = { Name: name, Labels: { "com.docker.stack.namespace": stack, key: PRIVATE }, TaskTemplate: template };
    services.push({ ID, Spec, PreviousSpec: Spec, ServiceStatus: { RunningTasks: replicas, DesiredTasks: replicas } });
    for (let Slot = 1; Slot <= replicas; Slot++) {
      tasks.push({
        ID: `task${tasks.length}`,
        ServiceID: ID,
        NodeID: nodes[tasks.length % nodes.length].ID,
        Slot,
        Spec: structuredClone(template),
        DesiredState: "running",
        Status: { State: "running", Timestamp: new Date().toISOString() },
      });
    }
    return services.at(-1);
  }

  /**
   * A volume on a node, with which a task of `service` runs.
   * @type {(node: string, name: string, options?: { stack?: string, service?: string }) => void}
   */
  addVolume(node, Name, { stack = "", service } = {}) {
    const Labels = { "com.docker.stack.namespace": stack, key: PRIVATE };
    this.ofNode[node].volumes.Volumes.push({ Name, Driver: "local", Labels, Options: { o: `password=${PRIVATE}` } });
    if (!service) return;
    this.ofNode[node]["containers/json"].push({
      Names: ["/task"],
      Command: PRIVATE,
      Labels: { "com.docker.swarm.service.id": service, key: PRIVATE },
      Mounts: [{ Type: "volume", Name }],
    });
  }

  /** @type {(type: string, action: string, attributes: Record<string, string>) => void} */
  event(Type, Action, Attributes) {
    const scope = Type === "container" ? "local" : "swarm";
    const event = { Type, Action, Actor: { ID: "id", Attributes }, scope, time: 0, timeNano: Date.now() * 1e6 };
    this.#publish("events", Buffer.from(`${JSON.stringify(event)}\n`));
  }

  /**
   * A line of the first task.
   * @param {string} text
   */
  log(text) {
    const details = `PASSWORD=${PRIVATE},com.docker.swarm.node.id=node0,com.docker.swarm.task.id=task0`;
    const frame = Buffer.from(`\x01\0\0\0size${new Date().toISOString()} ${details} ${text}\n`);
    frame.writeUInt32BE(frame.length - 8, 4);
    this.#publish("logs", frame);
  }

  /** @type {(stream: string, bytes: Buffer) => void} */
  #publish(stream, bytes) {
    this.streams[stream].past.push(bytes);
    for (const follower of this.streams[stream].followers) follower.write(bytes);
  }

  /** @type {(request: IncomingMessage, response: ServerResponse) => void} */
  #answer(request, response) {
    const url = new URL(request.url ?? "", "http://localhost");
    const path = url.pathname.replace(/^\/(v[\d.]+\/)?/, "");
    this.requests.push(`${request.method} ${path}`);
    const stream = this.streams[path.replace(/^services\/\w+\//, "")];
    const node = request.headers["rn-node"];
    let answer = (node ? this.ofNode[String(node)] : this.state)[path];
    response.writeHead(stream || answer ? 200 : 404, this.headers).flushHeaders();
    if (stream) {
      stream.past.forEach((bytes) => response.write(bytes));
      stream.followers.add(response.on("close", () => stream.followers.delete(response)));
      return;
    }
    const service = url.searchParams.get("filters")?.match(/service\d+/)?.[0];
    if (service) answer = answer.filter((/** @type {any} */ task) => task.ServiceID === service);
    const desired = JSON.parse(url.searchParams.get("filters") ?? "{}")["desired-state"];
    const isDesired = (/** @type {any} */ task) => JSON.stringify(desired).toLowerCase().includes(task.DesiredState);
    if (desired) answer = answer.filter(isDesired);
    response.end(JSON.stringify(answer ?? { message: "page not found" }));
  }
}
