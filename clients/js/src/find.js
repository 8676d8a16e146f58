// Finding the socket of the local agent, in Node.

import { readFileSync, statSync } from "node:fs";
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
  if (uid === undefined) throw new ParleyError("usage", "Node does not support Unix sockets on this system; connect to a gateway with url and token");
  const directories = await searchedDirectories(uid);
  /** @type {string[]} */
  const denied = [];
  for (const directory of directories) {
    const names = [];
    for (const candidate of await socketNames(directory, uid, denied)) {
      if ((!name || candidate === name) && await accepts(path.join(directory, candidate + SUFFIX), denied)) names.push(candidate);
    }
    if (names.length > 1) {
      throw new ParleyError("agent_ambiguous", `${names.length} agents are running here: ${names.join(", ")}; choose one with agent or PARLEY_AGENT`);
    }
    if (names.length === 1) return { name: names[0], socket: path.join(directory, names[0] + SUFFIX) };
  }
  if (denied.length > 0) throw permissionDenied(denied[0]);
  const what = name ? `no agent named "${name}"` : "no agent";
  const problem = `${what} is running here (searched ${directories.join(", ")}); start one with "parley agent", or set PARLEY_SOCKET`;
  throw new ParleyError(UNREACHABLE, problem);
}

/** @param {any} error */
export const isDenied = (error) => error.code === "EACCES" || error.code === "EPERM";

/** @param {string} file a socket, or a directory of sockets, that this user may not use */
export function permissionDenied(file) {
  const group = groupOf(file);
  const advice = group ? `it belongs to the group ${group}: run "sudo usermod -aG ${group} USER", then log in again or restart this service` :
    "start the agent with --socket-group, and put its socket in a directory that this user can read";
  return new ParleyError(UNREACHABLE, `this user (${process.getuid?.()}) does not have permission to access ${file}; ${advice}`);
}

/**
 * Returns the group that may use a socket, if there is one. Node has no call for the name of a group.
 * @param {string} socket
 */
function groupOf(socket) {
  try {
    const { mode, gid } = statSync(socket);
    if (!(mode & 0o020)) return undefined;
    const groups = readFileSync("/etc/group", "utf8").split("\n").map((line) => line.split(":"));
    return groups.find(([, , id]) => id === String(gid))?.[0] ?? String(gid);
  } catch {
    return undefined;
  }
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
 * Returns the names of the sockets in a directory. A directory in which another user could impersonate an agent
 * counts as empty.
 * @param {string} directory
 * @param {number} uid
 * @param {string[]} denied gets the directory if this user may not read it
 */
async function socketNames(directory, uid, denied) {
  const info = await fs.lstat(directory).catch(() => undefined);
  const isTrusted = info?.uid === uid || directory === SERVICE_DIR;
  if (!isTrusted || !info?.isDirectory() || info.mode & 0o022) return [];
  try {
    const files = await fs.readdir(directory);
    return files.filter((file) => file.endsWith(SUFFIX)).map((file) => file.slice(0, -SUFFIX.length)).sort();
  } catch (e) {
    if (isDenied(e)) denied.push(directory);
    return [];
  }
}

/**
 * @param {string} socket
 * @param {string[]} denied gets the socket if this user may not connect
 * @returns {Promise<boolean>}
 */
function accepts(socket, denied) {
  return new Promise((resolve) => {
    const probe = net.connect({ path: socket }, () => {
      probe.destroy();
      resolve(true);
    });
    probe.on("error", (/** @type {NodeJS.ErrnoException} */ error) => {
      if (isDenied(error)) denied.push(socket);
      resolve(error.code === "EAGAIN"); // its backlog is full
    });
  });
}
