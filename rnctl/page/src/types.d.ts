// What the server sends: rnctl/src/ui/{summary,volumes,layout}.rs, and docker/api/src/{doctor,flows,load}.rs.

type Severity = "error" | "warning" | "info";

interface Condition {
  Code: string;
  Severity: Severity;
  Message: string;
  Help: string;
}

interface Swarm {
  Daemon: string;
  Leaderless: boolean;
  Nodes: SwarmNode[];
  Services: Service[];
  Tasks: Task[];
  Networks: Network[];
}

interface SwarmNode {
  /** The floating addresses that it holds. */
  Holds: string[];
  Id: string;
  Name: string;
  Address: string;
  Role: string;
  Leader: boolean;
  Unreachable: boolean;
  State: string;
  Availability: string;
  Version: string;
  NanoCpus: number;
  Memory: number;
  Conditions: Condition[];
}

interface Service {
  Id: string;
  Name: string;
  Stack: string;
  Mode: string;
  Image: string;
  PreviousImage: string | null;
  Ports: string[];
  Networks: string[];
  Running: number;
  Desired: number;
  Completed: number;
  JobTotal: number | null;
  UpToDate: number;
  Update: { State: string; StartedAt?: string; CompletedAt?: string; Message?: string } | null;
  UpdateFailure: { TaskName: string; NodeID: string; Image: string; Error: string; ExitCode: number | null } | null;
  Limits: Amounts;
  Reservations: Amounts;
  /** Names, which may be templates. */
  Volumes: string[];
  Secrets: string[];
  Configs: string[];
  Conditions: Condition[];
}

/** 0 if not set. */
interface Amounts {
  NanoCpus: number;
  Memory: number;
  Pids: number;
}

interface Volumes {
  Volumes: Volume[];
  Unanswered: { Node: string; Error: string }[];
}

/** A volume on one node. */
interface Volume {
  Name: string;
  Node: string;
  Driver: string;
  Stack: string;
  Anonymous: boolean;
  /** The ids of those whose tasks run with it. */
  Services: string[];
  /** The names of other running containers that have it. */
  Containers: string[];
}

interface Task {
  Id: string;
  Service: string;
  Node: string;
  Slot: number;
  Image: string;
  State: string;
  Desired: string;
  Since: string;
  Reason: string;
}

/** By the ids of the running tasks. */
type Usage = Partial<Record<string, { Cpu: string; Memory: string }>>;

interface Network {
  Id: string;
  Name: string;
  Driver: string;
  Subnets: string[];
}

interface SwarmEvent {
  Time: string;
  Kind: string;
  Action: string;
  Name: string;
  OfSwarm: boolean;
  Attributes: Record<string, string>;
}

interface LogLine {
  Time: string;
  Task: string;
  Node: string;
  Stderr: boolean;
  Text: string;
}

interface SwarmLoad {
  Nodes: Partial<Record<string, { Average: number; MemoryUsed: number }>>;
  Unanswered: Partial<Record<string, string>>;
}

interface Diagnosis {
  Findings: Finding[];
  Acknowledged: Finding[];
  Skipped: { Node: string; Check: string; Reason: string }[];
  Paths: ProbedPath[];
}

interface Finding extends Condition {
  Where: string;
  Nodes: string[];
  Evidence: string[];
  Affects: string[];
  Repairs: { Node: string; Command: string }[];
  /** Why it is meant, if it is acknowledged. */
  Reason?: string;
  Explains: { Code: string; Where: string; Message: string }[];
}

interface ProbedPath {
  From: string;
  To: string;
  Code: string;
  RttMicros: number;
  /** In a swarm inside WireGuard: `direct`, or `via` and the relay. */
  Way?: string;
}

interface End {
  Kind: string;
  Name: string;
}

interface Flow {
  From: End;
  To: End;
  Opened: number;
  Refused: number;
  Failed: number;
  Ports: number[];
}

interface Crossing {
  From: End;
  To: End;
  Remote: string;
  Addresses: string[];
  Protocol: string;
  Port: number;
  Verdict: string;
  Count: number;
  LastSeen: string;
  Help?: string;
}

interface Flows {
  Flows: Flow[];
  /** Release 1.0 has none. */
  Crossings?: Crossing[];
  Unresolved: { From: End; Name: string; Cause: string; Count: number; LastSeen: string }[];
  Drops: { Node: string; Reason: string; Packets: number }[];
  Unanswered: { Node: string; Error: string }[];
  Uncounted: { Node: string; Error: string }[];
}

type Point = [x: number, y: number];

interface Layout {
  Width: number;
  Height: number;
  Vertices: Point[];
  Edges: Point[][];
}
