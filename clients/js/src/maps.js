// Maps and their held keys. commonjs/index.d.ts describes their methods.

import { Changes } from "./changes.js";
import { NOT_DELIVERED, ParleyError } from "./errors.js";
import { decodeValue, encodeValue, requireText } from "./map-access.js";
import { MapOperation } from "./map-operation.js";
import { waitAtMost } from "./waiting.js";

/** @typedef {import("./api.js").SharedMap} PublicMap */
/** @typedef {import("./map-access.js").MapAccess} MapAccess */
/** @typedef {(operation: MapOperation, watch?: Changes) => void} Serve Makes a watch or a hold part of what the client serves. */

/** @implements {PublicMap} */
export class SharedMap {
  #access;
  #serve;

  /**
   * @param {MapAccess} access
   * @param {Serve} serve
   */
  constructor(access, serve) {
    this.#access = access;
    this.#serve = serve;
  }

  get sync() {
    return this.#access.sync;
  }

  /** @type {PublicMap["get"]} */
  async get(key) {
    const { found, body } = await this.#access.call("map_get", { key });
    return found ? decodeValue(body) : undefined;
  }

  /** @type {PublicMap["set"]} */
  async set(key, value) {
    await this.#access.call("map_set", { key }, encodeValue(value));
  }

  /** @type {PublicMap["setDefault"]} */
  async setDefault(key, value) {
    await this.#access.call("map_set", { key, default: true }, encodeValue(value));
  }

  /** @type {PublicMap["delete"]} */
  async delete(key) {
    await this.#access.call("map_delete", { key });
  }

  async list(prefix = "") {
    const { changes } = await this.#read("map_list", prefix);
    const found = new Map();
    for await (const { kind, key, value, error } of changes) {
      if (error) throw error;
      found.delete(key); // after a reconnect, use the order of the latest snapshot
      if (kind === "set") found.set(key, value);
    }
    return found;
  }

  async watch(prefix = "") {
    const { operation, changes } = await this.#read("map_watch", prefix);
    this.#serve(operation, changes);
    return changes;
  }

  /**
   * @param {string} type
   * @param {string} prefix
   */
  async #read(type, prefix) {
    const operation = new MapOperation(this.#access, type, { prefix: requireText("prefix", prefix) });
    const changes = new Changes(operation, this.#access.platform);
    await operation.begin();
    return { operation, changes };
  }

  /** @type {PublicMap["hold"]} */
  async hold(key, value) {
    const hold = new Hold(this.#access, requireText("key", key), this.#serve);
    await hold.set(value);
    return hold;
  }
}

class Hold {
  #access;
  #key;
  #serve;
  /** @type {MapOperation[]} */
  #values = []; // oldest first; more than one only while a value is being replaced
  #isReleased = false;

  /**
   * @param {MapAccess} access
   * @param {string} key
   * @param {Serve} serve
   */
  constructor(access, key, serve) {
    this.#access = access;
    this.#key = key;
    this.#serve = serve;
  }

  /** @param {unknown} value */
  async set(value) {
    if (this.#isReleased) throw new ParleyError("usage", `the key ${JSON.stringify(this.#key)} was released; call hold again`, NOT_DELIVERED);
    const latest = new MapOperation(this.#access, "map_hold", { key: this.#key }, encodeValue(value));
    const earlier = this.#values.filter((held) => held.phase !== "ended");
    this.#values = [...earlier, latest];
    await latest.begin();
    this.#serve(latest);
    for (const held of earlier) held.cancel();
  }

  async release() {
    this.#isReleased = true;
    for (const held of this.#values) held.cancel();
    await waitAtMost(Promise.all(this.#values.map((held) => held.ended.promise)), this.#access.timeout);
  }
}
