// Helpers for asynchronous code.

/** The longest delay that setTimeout accepts. */
export const LONGEST_TIMER = 2 ** 31 - 1;

const ELAPSED = Symbol("elapsed");

/** @template T */
export class Deferred {
  /** @type {(value: T) => void} */
  resolve = () => {};
  /** @type {(error: unknown) => void} */
  reject = () => {};
  /** @type {Promise<T>} */
  promise = new Promise((resolve, reject) => {
    this.resolve = resolve;
    this.reject = reject;
  });
}

/**
 * Waits for a promise, up to a timeout. Returns false if the timeout expired first.
 * @param {Promise<unknown>} promise
 * @param {number} milliseconds
 */
export async function waitAtMost(promise, milliseconds) {
  /** @type {Deferred<symbol>} */
  const elapsed = new Deferred();
  const timer = milliseconds === Infinity ? undefined : setTimeout(elapsed.resolve, Math.min(milliseconds, LONGEST_TIMER), ELAPSED);
  try {
    return await Promise.race([promise, elapsed.promise]) !== ELAPSED;
  } finally {
    clearTimeout(timer);
  }
}

/**
 * A queue with constant-time shift, which a long array does not provide.
 * @template T
 */
export class Queue {
  /** @type {(T | undefined)[]} */
  #items = [];
  #start = 0;

  get length() {
    return this.#items.length - this.#start;
  }

  get first() {
    return this.#items[this.#start];
  }

  get last() {
    return this.#items.at(-1);
  }

  /** @param {T} item */
  push(item) {
    this.#items.push(item);
  }

  shift() {
    const item = this.first;
    if (item === undefined) return undefined;
    this.#items[this.#start++] = undefined;
    if (2 * this.#start >= this.#items.length) {
      this.#items = this.#items.slice(this.#start);
      this.#start = 0;
    }
    return item;
  }

  /**
   * Removes and returns the first matching item.
   * @param {(item: T) => boolean} matches
   */
  takeFirst(matches) {
    for (let i = this.#start; i < this.#items.length; i++) {
      const item = /** @type {T} */ (this.#items[i]);
      if (!matches(item)) continue;
      this.#items.copyWithin(this.#start + 1, this.#start, i);
      this.#items[this.#start] = item;
      return this.shift();
    }
    return undefined;
  }

  /** @param {(item: T) => boolean} matches */
  remove(matches) {
    const items = /** @type {T[]} */ (this.#items.slice(this.#start));
    this.#items = items.filter((item) => !matches(item));
    this.#start = 0;
    return items.filter(matches);
  }
}
