// Idempotency keys are valid only on one agent or shared outbox, so the client remembers where it has used them.

import { NOT_DELIVERED } from "./errors.js";
import { Lost } from "./session.js";

const KEYS = 10000;
const KEY_TIME = 3600000; // how long an outbox remembers a key

/**
 * Describes the agent or shared outbox that records a message's key. Equal scopes know the same keys.
 * @param {import("./session.js").Session} session
 * @param {import("./frames.js").Frame} fields
 */
export function keyScope(session, fields) {
  const isShared = session.sharedOutbox && fields.type === "outbox" && fields.node.startsWith("@");
  return isShared ? `the shared outbox "${session.sharedOutbox}"` : `"${session.node}"`;
}

/** The most recent keys whose messages may have been delivered. Each key includes its receiver. */
export class UsedKeys {
  /** @type {Map<string, {scope: string, time: number}>} */
  #uses = new Map(); // the oldest first

  /**
   * Remembers the key of a call when it ends, unless nothing was delivered.
   * @param {string} key
   * @param {string} scope
   * @param {Promise<unknown>} result
   */
  track(key, scope, result) {
    const add = () => {
      this.#uses.delete(key);
      this.#uses.set(key, { scope, time: performance.now() });
      if (this.#uses.size > KEYS) this.#uses.delete(this.#uses.keys().next().value);
    };
    result.then(add, (e) => {
      if (e instanceof Lost ? e.written : e.outcome !== NOT_DELIVERED) add();
    });
  }

  /**
   * @param {string} key
   * @param {string} scope
   */
  usedElsewhere(key, scope) {
    const use = this.#uses.get(key);
    return use && use.scope !== scope && performance.now() - use.time < KEY_TIME ? use.scope : undefined;
  }
}
