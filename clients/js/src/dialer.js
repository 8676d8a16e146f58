// Opens a session with one of several addresses.

import { ParleyError, UNREACHABLE, textOf } from "./errors.js";
import { Session } from "./session.js";
import { Deferred, waitAtMost } from "./waiting.js";

/** @typedef {import("./session.js").Dial} Dial */

export const MIN_BACKOFF = 50;

const MAX_BACKOFF = 1000;
const HEAD_START = 250; // delay before the next address is tried
const DIAL_TIME = 10000;

/**
 * Shortens a backoff delay randomly, so that an agent's clients do not all reconnect at the same time.
 * @param {number} pause
 */
export const jittered = (pause) => pause * (1 + Math.random()) / 2;

/**
 * One attempt to get a session. Each address is retried independently, so an unresponsive one does not delay the
 * others.
 */
export class Dialer {
  #owner;
  #platform;
  #adopt;
  #mayRetry;
  #isOver = false;
  /** @type {Set<() => void>} */
  #interrupts = new Set(); // each cancels an attempt or a backoff in progress

  /**
   * @param {import("./session.js").Owner} owner
   * @param {import("./session.js").Platform} platform
   * @param {(session: Session) => void} adopt Takes a session, or throws a ParleyError.
   * @param {(error: ParleyError) => boolean} mayRetry Gets each failure, and says whether to try that address again.
   */
  constructor(owner, platform, adopt, mayRetry) {
    this.#owner = owner;
    this.#platform = platform;
    this.#adopt = adopt;
    this.#mayRetry = mayRetry;
  }

  /**
   * Resolves when a session is adopted, or after stop. Rejects once all addresses have failed.
   * @param {number} delay
   */
  async run(delay) {
    const results = await Promise.all(this.#platform.dials.map((dial, position) => this.#keepTrying(dial, delay + position * HEAD_START)));
    if (this.#isOver) return;
    const errors = results.flatMap((error) => error ?? []);
    if (errors.length === 1) throw errors[0];
    const code = errors.find((error) => error.code !== UNREACHABLE)?.code ?? UNREACHABLE;
    throw new ParleyError(code, [...new Set(errors.map((error) => error.message))].join("; "));
  }

  stop() {
    this.#isOver = true;
    for (const interrupt of this.#interrupts) interrupt();
  }

  /**
   * Dials until the dialer stops or mayRetry returns false. In the second case, returns the last error.
   * @param {Dial} dial
   * @param {number} delay
   */
  async #keepTrying(dial, delay) {
    await this.#pause(delay);
    for (let pause = 2 * MIN_BACKOFF; !this.#isOver; pause = Math.min(2 * pause, MAX_BACKOFF)) {
      const error = await this.#attempt(dial);
      if (error && !this.#isOver && !this.#mayRetry(error)) return error;
      await this.#pause(jittered(pause));
    }
    return undefined;
  }

  /**
   * Opens a session, or returns the error.
   * @param {Dial} dial
   */
  async #attempt(dial) {
    const session = new Session(this.#owner, this.#platform);
    const dialing = new AbortController();
    const interrupt = () => dialing.abort("the client gave up");
    const timer = setTimeout(() => dialing.abort(`it has not answered within ${DIAL_TIME / 1000} s`), DIAL_TIME);
    this.#interrupts.add(interrupt);
    try {
      await session.open(dial, dialing.signal);
      if (session.hasEnded) throw new ParleyError(UNREACHABLE, "the connection to the agent closed immediately");
      this.#adopt(session);
    } catch (e) {
      session.end("the client gave up");
      return e instanceof ParleyError ? e : new ParleyError(UNREACHABLE, `cannot reach the agent: ${textOf(dialing.signal.reason ?? e)}`);
    } finally {
      clearTimeout(timer);
      this.#interrupts.delete(interrupt);
    }
    this.stop();
    return undefined;
  }

  /** @param {number} milliseconds */
  async #pause(milliseconds) {
    if (this.#isOver || milliseconds === 0) return;
    /** @type {Deferred<void>} */
    const interrupted = new Deferred();
    this.#interrupts.add(interrupted.resolve);
    await waitAtMost(interrupted.promise, milliseconds);
    this.#interrupts.delete(interrupted.resolve);
  }
}
