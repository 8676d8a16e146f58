// Finding the socket of the local agent, in Node.

import fs from "node:fs/promises";
import net from "node:net";
import path from "node:path";
import { ParleyError, UNREACHABLE } from "./errors.js";

const SERVICE_DIR = "/run/parley";
const SUFFIX = ".sock";

/**
 * Returns the agent with that name, or else the only one.
 * @param {string | undefined} name
 */
export async function findAgent(name) {
  const uid = process.getuid?.();
  if (uid === undefined) throw new ParleyError("usage", "Node has no unix sockets on this system; connect to a gateway with url and token");
  const directories = await searchedDirectories(uid);
  for (const directory of directories) {
    const names = [];
    for (const candidate of await socketNames(directory, uid)) {
      if ((!name || candidate === name) && await accepts(path.join(directory, candidate + SUFFIX))) names.push(candidate);
    }
    if (names.length > 1) {
      throw new ParleyError("agent_ambiguous", `${names.length} agents run here: ${names.join(", ")}; choose one with agent or PARLEY_AGENT`);
    }
    if (names.length === 1) return { name: names[0], socket: path.join(directory, names[0] + SUFFIX) };
  }
  const what = name ? `no agent called "${name}"` : "no agent";
  throw new ParleyError(UNREACHABLE, `${what} runs here (looked in ${directories.join(", ")}); start one with "parley agent", or set PARLEY_SOCKET`);
}

/** @param {number} uid */
async function searchedDirectories(uid) {
  const { PARLEY_SOCKET_DIR, XDG_RUNTIME_DIR = "", TMPDIR } = process.env;
  if (PARLEY_SOCKET_DIR) return [path.resolve(PARLEY_SOCKET_DIR)];
  const directories = [path.join(TMPDIR || "/tmp", `parley-${uid}`), `/run/user/${uid}/parley`, `/tmp/parley-${uid}`, SERVICE_DIR];
  if (path.isAbsolute(XDG_RUNTIME_DIR) && await fs.stat(XDG_RUNTIME_DIR).then((info) => info.isDirectory(), () => false)) {
    directories.unshift(path.join(XDG_RUNTIME_DIR, "parley"));
  }
  return [...new Set(directories)];
}

/**
 * Returns the names of the sockets in a directory, unless another user could pose as an agent there.
 * @param {string} directory
 * @param {number} uid
 */
async function socketNames(directory, uid) {
  try {
    const info = await fs.lstat(directory);
    const isTrusted = info.uid === uid || directory === SERVICE_DIR;
    if (!isTrusted || !info.isDirectory() || info.mode & 0o022) return [];
    const files = await fs.readdir(directory);
    return files.filter((file) => file.endsWith(SUFFIX)).map((file) => file.slice(0, -SUFFIX.length)).sort();
  } catch {
    return [];
  }
}

/**
 * @param {string} socket
 * @returns {Promise<boolean>}
 */
function accepts(socket) {
  return new Promise((resolve) => {
    const probe = net.connect({ path: socket }, () => {
      probe.destroy();
      resolve(true);
    });
    probe.on("error", (/** @type {NodeJS.ErrnoException} */ error) => resolve(error.code === "EAGAIN")); // its backlog is full
  });
}
