// The responses of the tenant API that the console reads; see /v1/openapi.json.

export interface Membership { name: string; role: "admin" | "viewer" | "member" }
export interface Session { user: string; accounts: Membership[] }

export interface Schema {
  type?: string | string[];
  description?: string;
  enum?: string[];
  default?: unknown;
  minimum?: number;
  maximum?: number;
  not?: Schema;
  properties?: Record<string, Schema>;
}
export type Parameters = Record<string, unknown>;
export interface Plan { name: string; description: string; create_schema: Schema; update_schema: Schema }
export interface HostSize { name: string; cpus: number; memory_bytes: number }
export interface Plans { kubernetes: string; plans: Plan[]; sizes: HostSize[] }

export interface Operation {
  state: "in progress" | "succeeded" | "failed";
  description: string;
  started: string;
  request?: string;
  requested_by?: string;
  failure?: { cause: string };
  cancellable?: boolean;
}
export interface Summary {
  name: string;
  id: string;
  plan: string;
  state: "creating" | "updating" | "healthy" | "unhealthy" | "unchecked" | "failed" | "deleting" | "deleted";
  kubernetes: string;
  upgrade: string | null;
  workers: number;
  size: string;
  operation: Operation;
  notices: string[];
  restorable_until: string | null;
}
export interface Usage { clusters: number; hosts: number }
export interface Clusters { clusters: Summary[]; quota: Usage; used: Usage }

export interface Domain { name: string; problem: string | null; missing_records: { name: string; type: string; value: string }[] }
export interface Cluster extends Summary {
  role?: Membership["role"];
  api: string;
  apps: string;
  parameters: Parameters;
  checked: string | null;
  nodes: { name: string; role: string; state: string; usage: ResourceUsage | null }[];
  applications: Applications | null;
  domains: Domain[];
  backups: string[];
  history: Operation[];
  undelete_seconds: number;
  security_updates?: { window: string; next: string };
}

export interface ResourceUsage { cpus: number; cpu_percent: number; memory_bytes: number; memory_used_bytes: number; disk_bytes: number; disk_used_bytes: number }
export interface Applications {
  urls: string[];
  ports: { service: string; address: string }[];
  unready: { kind: string; namespace: string; name: string; ready: number; wanted: number; pod: string | null; reason: string | null; events: string[]; command: string }[];
  volumes: { claim: string; used_bytes: number; capacity_bytes: number; space_percent?: number; inodes_percent?: number }[];
  truncated: boolean;
  as_of?: string;
}
export interface LoggedRequest { time: string; client: string; method: string; host: string; path: string; status: number; reason: string | null; explanation: string | null }
export interface AccessLog { requests: LoggedRequest[]; partial: boolean; hosts: { host: string; requests: number; client_errors: number; server_errors: number }[] }

export interface ApiToken { credentials?: string[]; name: string; role: string; clusters: string[] | null; created_by: string; expires: string; expired: boolean; last_used: string | null }
export interface ListedSession { id: string; current: boolean; started: string | null; address: string | null; user_agent: string | null; expires: string }

export interface RestorePoint { time: string; bytes: number; names: string[]; undo: boolean; superseded: string | null; unreadable: boolean; captured_with: string[] }
export interface Volume { claim: string; node: string | null; restore_points: RestorePoint[] }
export interface Credential { name: string; role: string; namespace: string | null; state: string; created_by: string | null; downloaded_by: string[]; expires: string | null }
export interface Token { server: string; certificate_authority_data: string | null }

export interface Point {
  time: string;
  age_seconds: number;
  requests: number;
  client_errors: number;
  server_errors: number;
  mean_latency: number | null;
  p95_latency: number | null;
  partial: boolean;
}
export interface Traffic { range_seconds: number; step_seconds: number; points: Point[] }

/** A page. `refresh` loads its data; it is called again every few seconds until another page is shown. */
export interface Page { title: string; content: Node[]; refresh?: () => Promise<void> }

/** A cluster, as its page and its dialogs see it. */
export interface Context { account: Membership; path: string; cluster: Cluster; refresh: () => void }
