// What the entry points export besides connect.

export {
  NOT_DELIVERED, HANDLER_FAILED, UNKNOWN, Message, NotNow, Never, ParleyError,
  AgentError, HandlerError, JobCancelledError, JobFailedError, NoReceiverError, NoResultError, NotFoundError,
  PartialError, RefusedError, TimeoutError, TooLargeError, UsageError,
} from "./classes.js";
