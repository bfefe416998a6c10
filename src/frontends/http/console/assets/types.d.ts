// The JSON of /ui/api, in which names and values are percent-encoded. This file is only for the type checker.

interface Session {
  cluster: string;
  node: number;
  user: string | null;
  epoch: string;
  can_watch: boolean;
  has_zones?: boolean;
  databases?: number;
  database_zero?: string;
  unreachable: number[] | null;
}

interface Problem {
  severity: "critical" | "warning" | "notice";
  summary: string;
  details: string[];
  commands: string[];
  outage?: "summary" | "detail" | null;
}

interface Member {
  node: number;
  store: string;
  address: string;
  zone: string;
  weight: number;
  standing: "owner" | "replaced" | "guest" | "leaving" | "removed";
  partitions: number;
  up: boolean;
}

interface Rebalance {
  number: number;
  direction: "forward" | "turning_back";
  descriptions: string[];
  bytes_left?: number | null;
  left_ms?: number | null;
  phases: Record<"to_do" | "pending" | "switched" | "draining" | "done", number>;
}

interface ClusterReport {
  epoch: string;
  partitions: number;
  replication: number;
  members: Member[];
  under_replicated: { partitions: number; without_owner: number };
  change: Rebalance | null;
  backup?: { exists: boolean; age_s: number } | null;
  archives?: { place: string; from_ms: number | null; age_s: number; length_s: number }[] | null;
  problems: Problem[];
}

interface Sample {
  status: {
    node: number;
    store: string;
    version: string;
    uptime_s: number;
    start: number;
    engine: string;
    sync: string;
    leased: boolean;
    peers: { node: number; up: boolean }[];
    read_only: string | null;
    disk_bytes: number;
    disk_free_bytes: number | null;
    /** Pairs of a target node and a count. */
    hints: [number, number][];
  };
  /** Requests since the node started, for each latency bound. */
  traffic: { reads: number[]; writes: number[]; errors: number };
}

interface Group {
  bucket: string;
  leader: number | null;
  voters: number;
  replicas: number;
  lag: number;
  keys: number;
  bytes: number;
}

interface Shard {
  shard: number;
  slots: { first: number; last: number };
  nodes: number[];
  commands_per_s: number;
  group: Group;
}

interface Samples {
  latency_bounds_us: number[];
  nodes: Sample[];
  transactional_buckets?: Group[];
  shards?: Shard[];
  cordoned?: number[];
}

interface Counters {
  node: number;
  store: string;
  start: number;
  hints: number;
  disk_bytes: number;
  traffic: Sample["traffic"];
}

interface RecordedFrame {
  age_ms: number;
  nodes: Counters[];
}

interface ZonePair {
  from: string;
  to: string;
  round_trip_us: number | null;
  lag_ms: number;
}

interface Rate {
  requests_per_s: number;
}

interface KeyName {
  bucket: string | null;
  key: string | null;
}

interface ClientIdentity {
  api: "native" | "http" | "redis";
  host: string;
  user: string | null;
  name: string;
}

interface NodeLoad extends Rate {
  node: number;
  connections: number;
  connections_max: number;
  refused_connections: number;
}

interface SlowRequest extends KeyName {
  node: number;
  command: string;
  script?: string | null;
  source?: string | null;
  duration_us: number;
  age_ms: number;
  address: string;
  client: ClientIdentity;
}

interface Workload {
  warming_up: boolean;
  nodes: NodeLoad[];
  missing_nodes: number[];
  commands: (Rate & { api: ClientIdentity["api"]; command: string })[];
  hot_keys: (Rate & KeyName & { nodes: number[] })[];
  slow_requests: SlowRequest[];
  clients: (Rate & ClientIdentity & { connections: number; nodes: number[] })[];
}

interface BucketSummary {
  name: string;
  kind: "ordinary" | "merging" | "transactional";
  shards?: number;
  locality: string;
  replicas: number;
  keys: number | null;
  expiring: number | null;
  bytes: number | null;
  max_bytes: number | null;
  eviction: string | null;
}

interface Keyspace {
  buckets: BucketSummary[];
  total: number;
}

interface RingMember {
  node: number;
  store: string;
  zone: string;
}

interface RingReport {
  epoch: string;
  members: RingMember[];
  /**
   * For each partition, indexes into members: the primaries, then after > the arriving set or after < the departing
   * set, after - the draining members, and after @ the epoch of the last change.
   */
  slices: string[];
}

interface Replica {
  node: number;
  role: "owner" | "arriving" | "departing" | "draining" | "fallback";
  holds: { Ok: { context: string; siblings: { bytes: number | null }[] } | null } | { Err: string };
  hints: number[];
}

interface KeyLocation {
  token: string;
  partition: number;
  replicas: Replica[];
  transactions?: boolean;
  slot?: number;
  shard?: number;
}

interface BucketList {
  buckets: string[];
  complete: boolean;
}

interface ElementRow {
  cells: string[];
  /** The number of cells before the first one that is cut to 8 KiB. */
  whole: number;
  digest: string;
}

interface ElementPage {
  rows: ElementRow[];
  cursor: string | null;
}

interface KeyDetails {
  type: KeyDescription["values"][number]["type"];
  size: number;
  ttl_ms: number | null;
  siblings: number;
}

interface KeyPage {
  keys: string[];
  details?: (KeyDetails | null)[];
  cursor: string | null;
  partitions_done: number;
  partitions: number;
}

interface CommonValue {
  size: number;
  written_ms: number;
  ttl_ms: number | null;
}

interface StringValue extends CommonValue {
  type: "string";
  vtag: string;
  headers: [string, string][];
  data: string;
}

interface CollectionValue extends CommonValue {
  type: "hash" | "set" | "zset" | "list" | "stream";
  rows: string[][];
  groups: string[][];
}

interface ModuleValue extends CommonValue {
  type: "ReJSON-RL" | "MBbloom--";
  /** Empty if the value is too large to show. */
  text: string;
}

interface KeyDescription {
  context: string | null;
  values: (StringValue | CollectionValue | ModuleValue)[];
  can_write: boolean;
}

/** A page of the console. */
interface View {
  element: HTMLElement;
  /** Called when the view is opened, and when the URL changes while it is open. */
  navigate(parameters: URLSearchParams, isEntering: boolean): void;
  /** Called while the view is open, when the cluster's state has changed. */
  update(): void;
}

interface IndexReport {
  bucket: string;
  name: string;
  usage: { documents: number; failures: number; bytes: number; unbuilt: number } | null;
}

interface IndexList {
  indexes: IndexReport[];
  unanswered: string[];
}

interface SearchResult {
  total: number;
  rows: { name: string; fields: string[][]; field_count: number }[];
}
