// The public API. Durations are in milliseconds, and options behave like the command-line flags with the same names.

/** Connects to an agent. The client reconnects automatically, and keeps the Node.js process running until `close` is called. */
export function connect(options?: ConnectOptions): Promise<Client>;

export interface ConnectOptions {
  /** The name of a local agent. Without `agent`, `socket` or `url`, the client finds the agent in the same way as the parley command. */
  agent?: string;
  /** The path of an agent's socket. */
  socket?: string;
  /**
   * The URL of an HTTP gateway, such as "http://127.0.0.1:8080". Required in a browser.
   * With an array, the client fails over to the first gateway that responds, even if that is a different node.
   */
  url?: string | string[];
  /**
   * The gateway's token, or a function that is called before each connection attempt to get it.
   * In a browser, the token must have scopes.
   */
  token?: string | (() => string | Promise<string>);
  /**
   * An alternative to `token`: returns a new ticket for the gateway at `url`, typically fetched from the page's own server.
   * If a ticket is rejected during a reconnect, the client keeps retrying, because browsers do not expose the reason.
   */
  ticket?: (url: string) => Promise<string>;
  /** A private CA or a client certificate. Node.js only. */
  tls?: TLSOptions;
  /** How long to retry if no agent is available, in milliseconds. The default is 0. */
  wait?: number;
  /** Receives errors that have no caller, such as a failed publish or an exception in a handler. By default they are logged. */
  onError?: (error: ParleyError) => void;
  /** Called when the client loses its connection, and when it reconnects. */
  onStatus?: (status: Status) => void;
  /** Serializes each body and reply that is not bytes, a string or undefined, instead of JSON.stringify. Map values are always JSON. */
  encode?: Encoder;
}

export type Status = "disconnected" | "reconnected";

/** Options for Node.js's `tls.connect`. Pass the contents of certificates and keys, not their paths. */
export interface TLSOptions {
  ca?: string | Uint8Array | (string | Uint8Array)[];
  cert?: string | Uint8Array;
  key?: string | Uint8Array;
  pfx?: Uint8Array;
  passphrase?: string;
  servername?: string;
}

export const NOT_DELIVERED: "NOT DELIVERED";
export const HANDLER_FAILED: "HANDLER FAILED";
export const UNKNOWN: "UNKNOWN";
export type Outcome = typeof NOT_DELIVERED | typeof HANDLER_FAILED | typeof UNKNOWN;

/** The error codes that a client can receive. Newer agents may add more. */
export type ErrorCode =
  | (AgentError | HandlerError | JobCancelledError | JobFailedError | NoReceiverError | NoResultError | NotFoundError)["code"]
  | (PartialError | RefusedError | TimeoutError | TooLargeError | UsageError)["code"]
  | "canceled" | "internal" | "lagged" | "no_outbox" | "storage";

/** The base class of errors from the agent or the client. The code determines the subclass, even when you call this constructor. */
export class ParleyError extends Error {
  constructor(code: string, message: string, outcome?: Outcome);
  /** A stable identifier, such as "timeout" or "no_listener". */
  code: ErrorCode | (string & {});
  /** Whether the message may have been handled. Undefined if the call sent no message, or if the code is "partial". */
  outcome: Outcome | undefined;
  /** The group member that received the message. */
  node: string | undefined;
  /** If the code is "partial", the error for each node that failed. */
  failed: Record<string, ParleyError>;
  /** The receipt of a publish that failed because of its subscribers. Undefined for other errors. */
  published: Published | undefined;
  /** If a request failed because its handler's command did, the command's exit code. */
  exitCode: number | undefined;
  /** The standard output of that command, which may be empty. Undefined if `exitCode` is undefined. */
  output: Uint8Array | undefined;
}

/** The client's agent is unreachable, ambiguous or too old, has been replaced by a different node, or cannot reach its shared outbox. */
export class AgentError extends ParleyError {
  code: "agent_ambiguous" | "agent_replaced" | "agent_too_old" | "agent_unreachable" | "unavailable";
}

/** A handler ran and failed. The message quotes its error. */
export class HandlerError extends ParleyError {
  code: "handler_failed";
}

/** The job was cancelled. */
export class JobCancelledError extends ParleyError {
  code: "job_cancelled";
}

/** The job failed permanently and is a dead letter. The message gives the reason. */
export class JobFailedError extends ParleyError {
  code: "job_failed";
}

/** The node is unknown or down, the group is empty, or there is no listener for the topic. */
export class NoReceiverError extends ParleyError {
  code: "empty_group" | "no_listener" | "no_service" | "node_failed" | "node_left" | "unknown_node";
}

/** A job is done, but has no result. The message says why. */
export class NoResultError extends ParleyError {
  code: "no_result";
}

/** The requested key, map, job or path does not exist. */
export class NotFoundError extends ParleyError {
  code: "no_such_key" | "no_such_map" | "no_such_message" | "no_such_path";
}

/** Some receivers failed; see `failed`. */
export class PartialError extends ParleyError {
  code: "partial";
}

/** The call was rejected because of a missing permission or a limit. */
export class RefusedError extends ParleyError {
  code: "bad_certificate" | "busy" | "disk_full" | "forbidden" | "key_reused" | "refused" | "unauthorized";
}

/** The call timed out. `outcome` indicates whether a handler may have run. */
export class TimeoutError extends ParleyError {
  code: "no_reply" | "timeout";
}

/** A body or value exceeds its size limit. */
export class TooLargeError extends ParleyError {
  code: "too_large";
}

/** The call is invalid, so retrying it will not help. */
export class UsageError extends ParleyError {
  code: "usage";
}

/** Throw this from a handler to request a retry. The message fails, and an outbox retries it without counting an attempt. */
export class NotNow extends Error {
  /** `delay` is the time until a stored job is retried, in milliseconds. */
  constructor(message?: string, options?: { delay?: number; cause?: unknown });
  readonly delay?: number;
}

/** Throw this from a handler to fail permanently. A stored job becomes a dead letter without further attempts. */
export class Never extends Error {}

/** A message body. Bytes are sent unchanged, a string as UTF-8, undefined as an empty body, and any other value as JSON. */
export type Body = unknown;

/** Serializes a value into a message body. */
export type Encoder = (value: any) => string | ArrayBuffer | ArrayBufferView;

export interface CallOptions {
  /** In milliseconds. The default is 5000. */
  timeout?: number;
  headers?: Record<string, string>;
  /** Cancels the call. Unless it has already completed, it fails with the code "canceled" and an accurate outcome. */
  signal?: AbortSignal;
}

export interface SendOptions extends CallOptions {
  wait?: boolean;
  ttl?: number;
  key?: string;
  owner?: string;
  idempotent?: boolean;
}

/** The options of `requestAll`. Those that `request` also has apply to each node's request, including `timeout`. */
export interface RequestAllOptions extends Omit<SendOptions, "owner"> {
  /** A group, including its "@", such as "@role=web", node names, or "*" for all nodes, including the agent's own. */
  to: string | readonly string[];
  /**
   * The maximum number of concurrent requests, from 1 to 1024. The default is 32. If it is set, a node whose outcome is
   * unknown keeps its slot until its handler has finished, and the query stops if the node cannot confirm that.
   */
  parallel?: number;
  /** Omit the nodes that have failed or left, instead of reporting them as errors. */
  alive?: boolean;
  /** Start no further request after a node has failed. Running requests finish. */
  failFast?: boolean;
  /**
   * Cancels the running requests and skips the remaining nodes, but a handler that has started runs to its end. The loop
   * still receives a result for every node.
   */
  signal?: AbortSignal;
}

export interface OutboxOptions extends CallOptions {
  ttl?: number;
  key?: string;
  once?: boolean;
  force?: boolean;
  /** Keep the handler's reply for `Job.result`. */
  result?: boolean;
  /** Postpones the job by this many milliseconds. */
  delay?: number;
  /** An alternative to `delay`: the start time, by the agent's clock. */
  at?: Date;
  /** The number of failures after which the job becomes a dead letter. */
  attempts?: number;
}

export interface BroadcastOptions extends CallOptions {
  to?: string;
  reliable?: boolean;
  alive?: boolean;
}

export interface PushOptions extends CallOptions {
  wait?: boolean;
  owner?: string;
  /** Wait until the agent has queued the message for the node. */
  confirm?: boolean;
}

export interface PublishOptions extends CallOptions {
  keep?: boolean;
  /** Wait until the agent has queued the message. */
  confirm?: boolean;
  /** Like `confirm`, but also fail if there are no subscribers. */
  require?: boolean;
  /** Wait until all subscribers have handled the message. Fail if there are none, unless the message is retained. */
  acked?: boolean;
}

export interface SubscribeOptions {
  /** The queue group. Each message goes to only one subscriber in the group. */
  group?: string;
  /** With `group`, the number of messages that are handled concurrently. The default is 1. */
  slots?: number;
  /** Stop after this many messages. */
  limit?: number;
  /** Receives the number of missed messages, or undefined if it is unknown. By default, the loss is reported to `onError`. */
  onLagged?: (lost: number | undefined) => void;
}

export interface ListenOptions extends Omit<SubscribeOptions, "group" | "slots"> {
  /** The groups that the node is a member of while the listener is active. */
  group?: string | string[];
  /** The number of handlers that run concurrently. The default is 1. */
  slots?: number;
  /** If false, the listener only receives copies of messages, except for requests. */
  answer?: boolean;
  /** If true, the listener receives copies of all messages, which never count as handled. */
  watch?: boolean;
  /** The time in milliseconds after which a message fails and its signal is aborted. The default is one hour; Infinity disables it. */
  timeout?: number;
}

/**
 * Handles a message. The return value, which is awaited, is the reply or the job's result. An exception fails the message.
 * In Node.js, a handler inherits the AsyncLocalStorage context of its `listen` or `subscribe` call.
 */
export type Handler = (message: Message) => Body;

/** A connection to an agent. A `node` argument is a node name or a group, such as "@workers". A failed call rejects with a ParleyError. */
export interface Client {
  /** The name of the agent's node. It may change when the client reconnects. */
  readonly node: string;
  /** Whether the client is currently connected. */
  readonly connected: boolean;
  /** Resolves when the client has been closed. It never rejects. */
  readonly closed: Promise<void>;

  /** Sends a message, and waits until it is handled. Returns the node that handled it. */
  send(node: string, topic: string, body?: Body, options?: SendOptions): Promise<string>;
  /** Sends a message, and returns the reply of its handler. */
  request(node: string, topic: string, body?: Body, options?: SendOptions): Promise<Reply>;
  /**
   * Sends a request to every node of `to`. Iterate over the result with "for await", which starts the query.
   * It yields exactly one result for each node: first the nodes that are known to be unreachable, then the requests as they finish,
   * and finally the nodes that were skipped. Only a failure of the whole query, such as an empty group, throws.
   * Exiting the loop cancels the running requests. The agent runs the query, so a lost connection fails the remaining nodes.
   */
  requestAll(topic: string, body: Body, options: RequestAllOptions): AsyncIterableIterator<NodeResult>;
  /** Stores a message in the agent's outbox. The agent delivers it when the receiver is available, and retries if the handler fails. */
  outbox(node: string, topic: string, body?: Body, options?: OutboxOptions): Promise<Stored & Job>;
  /** Returns a handle for a job that was stored on the current agent, by any program. This does not contact the agent. */
  job(id: string): Job;
  /**
   * Sends a message to all other nodes, or to every node in the group `to`.
   * If `reliable`, `to` or `headers` is set, waits until all receivers have handled it. Otherwise, queues it for gossip.
   */
  broadcast(topic: string, body?: Body, options?: BroadcastOptions): Promise<Receipt>;
  /**
   * Queues a one-way (fire-and-forget) message.
   * Without `confirm`, this waits only while the send buffer is full, and a later failure is reported by `onError` and `flush`.
   */
  push(node: string, topic: string, body?: Body, options?: PushOptions): Promise<void>;
  /** Publishes a message, and returns the receipt. */
  publish(topic: string, body: Body, options: PublishOptions & ({ acked: true } | { require: true } | { confirm: true })): Promise<Published>;
  /** Publishes a message. This waits only while the send buffer is full, and a later failure is reported by `onError` and `flush`. */
  publish(topic: string, body?: Body, options?: PublishOptions): Promise<Published | undefined>;
  /** Waits until the agent has queued the earlier pushes and publishes. Rejects if any failed since the last flush. */
  flush(options: { timeout?: number }): Promise<void>;
  /** Flushes without a time limit. */
  flush(): Promise<void>;

  /** Calls the handler for each message that is sent to this node on the given topics or patterns. Null means all topics. */
  listen(topics: string | string[] | null, handler: Handler): Promise<Listener>;
  listen(topics: string | string[] | null, options: ListenOptions, handler: Handler): Promise<Listener>;
  /** Subscribes to a topic or pattern, with a handler or for use with "for await". Resolves once all publishers know of it. */
  subscribe(topic: string, handler: Handler): Promise<Listener>;
  subscribe(topic: string, options: SubscribeOptions, handler: Handler): Promise<Listener>;
  subscribe(topic: string, options?: SubscribeOptions): Promise<Subscription>;

  /** Returns the nodes in the cluster, including the agent's own node. */
  members(options?: QueryOptions): Promise<Member[]>;
  /** Returns a replicated map that the agent is configured with. This does not contact the agent, and values are not checked against V. */
  map<V = any>(name: string, options?: MapOptions): SharedMap<V>;

  /**
   * Runs until SIGTERM, Ctrl-C or a call to `stop`, and then closes the client gracefully.
   * Running handlers are canceled when `grace` expires, or on a second signal or call to `stop`.
   * Two signals within half a second count as one.
   * This also resolves when no listener, subscription, watch or held key remains, and rejects if one of them fails permanently.
   * It rejects with a `TimeoutError` if all slots of a listener are occupied by handlers that have not returned after their timeout.
   * Exit the process then, so that its supervisor restarts it.
   */
  serve(options?: ServeOptions): Promise<void>;
  /**
   * Makes `serve` shut down gracefully, as SIGTERM does.
   * A handler may call this, but must not await `drain` or `close`, because they wait for the handler.
   */
  stop(): void;
  /** Gracefully stops all listeners and subscriptions, and waits for them. Watches stop, but held keys remain until `close`. */
  drain(options?: StopOptions): Promise<void>;
  /**
   * Drains the handlers, flushes, waits for the calls that were sent or are queued for a connected agent, and disconnects.
   * A query finishes its running requests and skips its other nodes. Subscriptions without a handler are canceled.
   * Waits for jobs, calls that wait for an absent agent, and later calls fail.
   * If `onError` is not set, this rejects with the same errors as `flush`.
   */
  close(options?: StopOptions): Promise<void>;
  /** Closes the client at the end of "await using". */
  [Symbol.asyncDispose](): Promise<void>;
}

declare global {
  interface SymbolConstructor {
    readonly asyncDispose: unique symbol; // for TypeScript before 5.2
  }
}

export interface ServeOptions extends StopOptions {
  /** A web server whose requests use the client. It is closed before the client, and `serve` then needs no listener. */
  server?: WebServer;
}

/** The methods of Node.js's http.Server that `serve` uses. */
export interface WebServer {
  close(callback: (error?: Error) => void): unknown;
  closeIdleConnections?(): void;
  closeAllConnections?(): void;
}

export interface StopOptions {
  /** The time in milliseconds after which handlers and calls are canceled, and an unresponsive agent is abandoned. By default there is no limit. */
  grace?: number;
}

/** A listener or subscription that calls a handler. */
export interface Listener {
  /** Stops gracefully: leaves the groups, and handles the messages that the agent has already accepted. */
  drain(): Promise<void>;
  /** Stops immediately. The messages' signals are aborted, and the senders of unanswered messages get the outcome UNKNOWN. */
  cancel(): void;
  /** Waits until the listener stops. Rejects if the agent closed it permanently. */
  wait(): Promise<void>;
}

/** A subscription that one loop iterates over. Requesting the next message acknowledges the previous one. Exiting the loop cancels it. */
export interface Subscription extends AsyncIterable<Message> {
  /** Stops accepting messages. The loop exits after the messages that the agent has already accepted, so none are lost. */
  drain(): void;
  /** Stops immediately. The senders of unanswered messages get the outcome UNKNOWN. */
  cancel(): void;
}

export interface MapOptions {
  /** The timeout of each method, in milliseconds. The default is 5000. */
  timeout?: number;
  /** Fail instead of using a copy that has not synchronized with the other nodes. */
  wait?: boolean;
}

/**
 * The state of the agent's copy of a map:
 * - "caught_up": it has synchronized with another node.
 * - "alone": it has found no other copy.
 * - "behind": it may still be missing keys.
 * - "conflict": another node has the same map with different options.
 */
export type Sync = "caught_up" | "alone" | "behind" | "conflict";

/**
 * A replicated, eventually consistent key-value map. A write resolves once it is applied to the agent's copy.
 * A value is anything that JSON can represent, including null. Other values, such as NaN or a Set, reject with a TypeError.
 */
export interface SharedMap<V = any> {
  /** The sync state in the agent's latest response. */
  readonly sync: Sync | undefined;
  /** Returns undefined if the map has no such key. */
  get(key: string): Promise<V | undefined>;
  /** Sets a key. If several nodes write it concurrently, the last write wins. */
  set(key: string, value: V): Promise<void>;
  /** Sets a default value, which never overrides a `set` or `delete` of the key on any node. */
  setDefault(key: string, value: V): Promise<void>;
  /** Deletes a key. Deleting a missing key is not an error. */
  delete(key: string): Promise<void>;
  /** Returns the keys that start with the prefix and their values, sorted by key. */
  list(prefix?: string): Promise<Map<string, V>>;
  /** Watches the keys that start with the prefix. The watch yields a "set" for each existing key, then "ready", then each change. */
  watch(prefix?: string): Promise<Watch<V>>;
  /** Sets a key in an owned map for as long as the client is connected. The key is restored after each reconnect. */
  hold(key: string, value: V): Promise<Hold<V>>;
}

/**
 * An event from a map watch. "ready" means that the initial snapshot is complete, and is repeated after each reconnect.
 * "unreadable" means that the key's value is too large for a client.
 */
export type Change<V = any> =
  | { kind: "set"; key: string; value: V; error?: undefined }
  | { kind: "delete"; key: string; value?: undefined; error?: undefined }
  | { kind: "ready"; key?: undefined; value?: undefined; error?: undefined }
  | { kind: "unreadable"; key: string; value?: undefined; error: ParleyError };

/** The changes to a map, for one loop. Exiting the loop cancels the watch. A slow loop sees every changed key, but may skip values. */
export interface Watch<V = any> extends AsyncIterable<Change<V>> {
  /** Stops the watch and exits its loop. */
  cancel(): void;
}

/** A held key. It exists until `release` is called or the client closes. */
export interface Hold<V = any> {
  /** Replaces the value atomically. If this fails, the key keeps its previous value. */
  set(value: V): Promise<void>;
  /** Deletes the key, and waits up to the map's timeout for the agent to confirm. */
  release(): Promise<void>;
}

export interface Content {
  readonly body: Uint8Array;
  /** The body, decoded as UTF-8. */
  readonly text: string;
  /** Returns the body, parsed as JSON. */
  json(): any;
}

export interface Reply extends Content {
  /** The node that replied. For a job's result, this is the node or group that the job was sent to. */
  readonly node: string;
}

/** The result of `requestAll` at one node: either its reply, or the error that `request` would have thrown. */
export type NodeResult =
  | { node: string; reply: Reply; error: undefined }
  | { node: string; reply: undefined; error: ParleyError };

/** Constructs a message for testing a handler. By default it is a request on the topic "default", whose signal is never aborted. */
export const Message: new (body?: Body, fields?: MessageFields) => Message;
export type MessageFields = Partial<Omit<Message, keyof Content>>;

export interface Message extends Content {
  readonly kind: "send" | "request" | "push" | "outbox" | "broadcast" | "publish" | "kept";
  /** The name of the sending node, or an empty string for a plain SP program. */
  readonly sender: string;
  /** Whether a certificate authenticates the sender. */
  readonly proven: boolean;
  readonly topic: string;
  /** The group that the message was sent to, including the leading "@". */
  readonly group: string | undefined;
  readonly headers: Record<string, string>;
  /** An ID that stays the same when the message is redelivered. Published messages have one only in a queue group. */
  readonly id: string | undefined;
  /** The ID that the producer of a stored job received. Undefined for other messages, or if the sender does not report it. */
  readonly jobId?: string | undefined;
  /**
   * The attempt number of a stored job, starting at 1. Failures and interruptions increase it, and NotNow does not.
   * Undefined if the sender does not report it.
   */
  readonly attempt?: number | undefined;
  /** Aborted when the handler should stop, because the sender has stopped waiting or the connection was lost. */
  readonly signal: AbortSignal;
}

/** A message in the agent's outbox. */
export interface Stored {
  id: string;
  receiver: string;
  /** The reason why delivery may be delayed. */
  warning?: string;
}

export interface QueryOptions {
  /** In milliseconds. The default is 5000. */
  timeout?: number;
  signal?: AbortSignal;
}

export interface WaitOptions {
  /** In milliseconds. By default there is no limit, and 0 returns without waiting. */
  timeout?: number;
  /** Cancels the wait, but not the job. */
  signal?: AbortSignal;
}

/** A handle for a stored job. Its methods reject with a NotFoundError if the agent does not know the ID. */
export interface Job {
  readonly id: string;
  status(options?: QueryOptions): Promise<JobStatus>;
  /** Waits until the job finishes or the timeout expires, and returns its status. The wait continues across agent restarts. */
  wait(options?: WaitOptions): Promise<JobStatus>;
  /** Waits for the job, and returns the handler's reply. Rejects with the code "timeout", "job_failed", "job_cancelled" or "no_result". */
  result(options?: WaitOptions): Promise<Reply>;
  /** Cancels the job, even if it is running, and returns its new status. A job that is already done is unaffected. */
  cancel(options?: QueryOptions): Promise<JobStatus>;
  /** Starts a failed or delayed job now, and returns its new status. */
  retry(options?: QueryOptions): Promise<JobStatus>;
}

export interface JobStatus {
  id: string;
  /** The last three states are final. */
  state: "delayed" | "waiting" | "running" | "done" | "failed" | "cancelled";
  /** Why the job failed. */
  reason: "failed" | "expired" | "damaged" | "unknown" | undefined;
  /** The latest error, or why a job that is done has no result. */
  why: string | undefined;
  topic: string | undefined;
  /** The number of failed attempts. */
  attempts: number;
  /** The start time of a delayed job. */
  at: Date | undefined;
  ended: Date | undefined;
  /** The group member that has the job and has not answered yet. */
  member: string | undefined;
  /** Whether a handler may have run without acknowledging the job. */
  maybeHandled: boolean;
  hasResult: boolean;
}

/** A node of the cluster. */
export interface Member {
  name: string;
  addr: string;
  status: "alive" | "left" | "failed";
  tags: Record<string, string>;
  /** When the agent first saw this status. */
  since: Date;
  /** Whether this is the agent's own node. */
  self: boolean;
  /** Whether the node is a leaf, which cannot accept connections at `addr`. */
  leaf: boolean;
}

/** The result of a broadcast: the number of target nodes and, for a reliable broadcast, the nodes that handled it. */
export interface Receipt {
  members: number;
  handled: string[];
}

/** The result of a publish: the numbers of target nodes and groups and, with `acked`, the receivers that handled it. */
export interface Published {
  nodes: number;
  groups: number;
  handled: string[];
  /** Whether `failed` and `lacking` are both empty. With `acked`, also false if no subscriber handled the message. */
  complete: boolean;
  /** An error for each receiver whose copy was dropped. */
  failed: Record<string, ParleyError>;
  /** The nodes that did not report their subscribers in time. */
  lacking: string[];
  /** The subscribing nodes that are listed as failed. */
  down: string[];
  /** The subscribing nodes that the policy excludes. */
  denied: string[];
}
