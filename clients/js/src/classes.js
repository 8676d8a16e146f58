// Exposes the public classes to ES modules.
//
// require and import must return the same classes, without a build step. So the files that define them have no import
// or export statement. Node and bundlers load them as CommonJS. A browser loads them as modules, and they then
// publish their exports under a global symbol.

import * as errors from "./commonjs/errors.js";
import * as message from "./commonjs/message.js";

/** @type {<T>(namespace: {default: T}, name: string) => T} */
const exportsOf = (namespace, name) => namespace.default ?? Reflect.get(globalThis, Symbol.for(`parley-mesh/${name}`));

export const {
  NOT_DELIVERED, HANDLER_FAILED, UNKNOWN, NotNow, Never, ParleyError,
  AgentError, HandlerError, JobCancelledError, JobFailedError, NoReceiverError, NoResultError, NotFoundError,
  PartialError, RefusedError, TimeoutError, TooLargeError, UsageError,
} = exportsOf(errors, "errors");

export const { Message, Reply, NO_BYTES, encodeBody, isOpaque } = exportsOf(message, "message");

/** @typedef {import("./api.js").ParleyError} ParleyError */
