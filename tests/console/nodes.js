// Runs real nodes in a temporary directory.

import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, openSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const BIN = process.env.KV_BIN;
const ENVIRONMENT = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("KV_")));
const PATIENCE_MS = 60_000;

/** Repeats `attempt` until it neither throws nor returns a falsy value. */
export async function until(what, attempt) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    let cause;
    try {
      const result = await attempt();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`timed out waiting until ${what}`, { cause });
    await sleep(50);
  }
}

/** Ports are below the ephemeral range, so that no outgoing connection takes one while its node is not running. */
let nextPort = randomInt(11_000, 30_000); // Browsers refuse port 10080.

async function freeAddresses(count) {
  const addresses = [];
  while (addresses.length < count) {
    const server = createServer().listen(nextPort++, "127.0.0.1");
    try {
      await once(server, "listening");
      addresses.push(`127.0.0.1:${server.address().port}`);
      await once(server.close(), "close");
    } catch (error) {
      if (error.code !== "EADDRINUSE") throw error;
    }
  }
  return addresses;
}

export class Nodes {
  #folder = mkdtempSync(join(tmpdir(), "kv-console-"));
  #processes = new Map();

  /** Starts three nodes, and prepares a fourth that joins when it is run. `shared` and `own` are TOML. */
  static async start({ tls = false, zones = [], shared = "", own = "", released = [] } = {}) {
    const nodes = new Nodes();
    const addresses = await freeAddresses(12);
    const [native, http, resp] = [0, 4, 8].map((first) => addresses.slice(first, first + 4));
    Object.assign(nodes, { tls, native, http, resp, released });
    const members = native.slice(0, 3).map((address, i) => {
      return `{ id = ${i + 1}, address = "${address}", zone = ${JSON.stringify(zones[i] ?? "default")} }`;
    });
    nodes.#write("cluster.toml", `name = "shop"\nnodes = [${members}]\ncoordination = { bootstrap = true }\n${shared}`);
    for (const [i, listen] of native.entries()) {
      const lines = [
        i < 3 ? `cluster = "cluster.toml"\nid = ${i + 1}` : "",
        `listen = "${listen}"\ndata_dir = "node${i + 1}"\narbiters = 1`,
        tls ? `tls = "certs/node${i + 1}.pem"` : "",
        `resp = { listen = "${resp[i]}" }\n[http]\nlisten = "${http[i]}"\n${own}`,
      ];
      nodes.#write(`node${i + 1}.toml`, lines.join("\n"));
    }
    try {
      if (tls) await nodes.#execute(join(BIN, "kv-cli"), ["certs", "--config", "cluster.toml"]);
      for (const id of [1, 2, 3]) nodes.run(id);
      await nodes.untilHealthy();
    } catch (error) {
      console.error(readFileSync(join(nodes.#folder, "node1.log"), { flag: "a+", encoding: "utf8" }));
      await nodes.stop();
      throw error;
    }
    return nodes;
  }

  #write(name, text) {
    writeFileSync(join(this.#folder, name), text);
  }

  async #execute(program, args, variables = {}) {
    const options = { cwd: this.#folder, env: { ...ENVIRONMENT, ...variables } };
    return (await promisify(execFile)(program, args, options)).stdout.trimEnd();
  }

  run(id) {
    const args = ["--config", `node${id}.toml`, ...(id > 3 ? ["--join", this.native[0]] : [])];
    const stdio = ["ignore", "ignore", openSync(join(this.#folder, `node${id}.log`), "a")];
    const program = join(this.released.includes(id) ? process.env.KV_RELEASED_BIN : BIN, "kv-server");
    this.#processes.set(id, spawn(program, args, { cwd: this.#folder, env: ENVIRONMENT, stdio }));
  }

  async untilHealthy() {
    for (const id of [1, 2, 3]) {
      await until(`node ${id} reports no problem`, async () => {
        const report = JSON.parse(await this.cli("cluster", "status", "--node", `${id}`, "--json"));
        return report.findings.length === 0;
      });
    }
  }

  signal(id, signal) {
    this.#processes.get(id).kill(signal);
  }

  async kill(id) {
    const child = this.#processes.get(id);
    if (child.kill("SIGKILL")) await once(child, "exit");
  }

  async stop() {
    await Promise.all([...this.#processes.keys()].map((id) => this.kill(id)));
    rmSync(this.#folder, { recursive: true });
  }

  cli(...args) {
    const variables = { KV_SERVERS: this.native.slice(0, 3).join(","), ...(this.tls && { KV_TLS: "certs/admin.pem" }) };
    return this.#execute(join(BIN, "kv-cli"), args, variables);
  }

  redis(...args) {
    return this.#execute("redis-cli", ["-u", `redis://${this.resp[0]}`, ...args]);
  }

  url(path, id = 1) {
    return `${this.tls ? "https" : "http"}://${this.http[id - 1]}${path}`;
  }

  cpuSeconds(id) {
    const tasks = `/proc/${this.#processes.get(id).pid}/task`;
    const nanoseconds = (task) => Number.parseInt(readFileSync(`${tasks}/${task}/schedstat`, "utf8"), 10);
    return readdirSync(tasks).reduce((total, task) => total + nanoseconds(task) / 1e9, 0);
  }
}
