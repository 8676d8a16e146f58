// The public interface. Times are in milliseconds, and options work like the flags of the same name.

/** Connects to an agent. From then on the client reconnects by itself, and keeps Node running until `close`. */
export function connect(options?: ConnectOptions): Promise<Client>;

export interface ConnectOptions {
  /** The name of a local agent. Without `agent`, `socket` and `url`, Node finds the agent as the commands do. */
  agent?: string;
  /** The path of an agent's socket. */
  socket?: string;
  /** A gateway, such as "http://127.0.0.1:8080", or an array, of which the first that answers is used, whatever its node. A browser needs it. */
  url?: string | string[];
  /** The gateway's token, or a function that is asked for it at each attempt to connect. */
  token?: string | (() => string | Promise<string>);
  /** In place of `token`: returns a new ticket of the gateway at `url` for each connection, such as one that the page's own server has fetched. */
  ticket?: (url: string) => Promise<string>;
  /** In Node: a private CA or a client certificate. */
  tls?: TLSOptions;
  /** How long to keep trying while there is no agent; 0 by default. */
  wait?: number;
  /** Gets the errors that have no caller, such as a failed publish or the exception of a handler. By default they go to the console. */
  onError?: (error: ParleyError) => void;
  /** Is told when the client has lost its connection, and when it has a new one. */
  onStatus?: (status: Status) => void;
  /** Replaces JSON.stringify for each body and reply that is not bytes, a string or undefined. The values of maps stay JSON. */
  encode?: Encoder;
}

export type Status = "disconnected" | "reconnected";

/** Options of Node's `tls.connect`. Certificates and keys are the contents of their files. */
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

/** The codes that a client meets. A later agent may have further ones. */
export type ErrorCode =
  | (AgentError | HandlerError | JobCancelledError | JobFailedError | NoReceiverError | NoResultError | NotFoundError)["code"]
  | (PartialError | RefusedError | TimeoutError | TooLargeError | UsageError)["code"]
  | "canceled" | "internal" | "lagged" | "no_outbox" | "storage";

/** A failure that the agent or the client reports. Its code chooses its subclass, also in this constructor. */
export class ParleyError extends Error {
  constructor(code: string, message: string, outcome?: Outcome);
  /** Stable, such as "timeout" or "no_listener". */
  code: ErrorCode | (string & {});
  /** Absent if there was no message, or if the code is "partial". */
  outcome: Outcome | undefined;
  /** The member of a group that had the message. */
  node: string | undefined;
  /** With the code "partial": the failure at each node. */
  failed: Record<string, ParleyError>;
}

/** The client has no agent that can make the call. */
export class AgentError extends ParleyError {
  code: "agent_ambiguous" | "agent_replaced" | "agent_too_old" | "agent_unreachable";
}

/** A handler ran and failed. The message quotes its error. */
export class HandlerError extends ParleyError {
  code: "handler_failed";
}

/** The job was cancelled. */
export class JobCancelledError extends ParleyError {
  code: "job_cancelled";
}

/** The job is a dead letter. The message says why. */
export class JobFailedError extends ParleyError {
  code: "job_failed";
}

/** The node, a member of the group or a listener is missing. */
export class NoReceiverError extends ParleyError {
  code: "empty_group" | "no_listener" | "no_service" | "node_failed" | "node_left" | "unknown_node";
}

/** A job is done, but has no result. The message says why. */
export class NoResultError extends ParleyError {
  code: "no_result";
}

/** The agent does not have what the call names. */
export class NotFoundError extends ParleyError {
  code: "no_such_key" | "no_such_map" | "no_such_message" | "no_such_path";
}

/** Some receivers failed; see `failed`. */
export class PartialError extends ParleyError {
  code: "partial";
}

/** The call lacks a right, or a node lacks room for it. */
export class RefusedError extends ParleyError {
  code: "bad_certificate" | "busy" | "disk_full" | "forbidden" | "key_reused" | "refused" | "unauthorized";
}

/** No answer came in time. */
export class TimeoutError extends ParleyError {
  code: "no_reply" | "timeout";
}

/** A body or value is over the limit. */
export class TooLargeError extends ParleyError {
  code: "too_large";
}

/** The call is wrong, so a repeat fails too. */
export class UsageError extends ParleyError {
  code: "usage";
}

/** Thrown by a handler: the message fails, and an outbox tries again without counting the attempt. */
export class NotNow extends Error {
  /** With `delay`, a stored job comes again after that time. */
  constructor(message?: string, options?: { delay?: number; cause?: unknown });
  readonly delay?: number;
}

/** Thrown by a handler: the message fails, and an outbox gives it up. */
export class Never extends Error {}

/** Bytes (an ArrayBuffer or a view of one) are sent as they are, a string as UTF-8, undefined as no bytes, and any other value as JSON. */
export type Body = unknown;

/** Turns a value into the text or bytes of a body. */
export type Encoder = (value: any) => string | ArrayBuffer | ArrayBufferView;

export interface CallOptions {
  /** 5000 by default. */
  timeout?: number;
  headers?: Record<string, string>;
  /** Gives up the call. It then fails with the code "canceled" and a true outcome, unless its result was first. */
  signal?: AbortSignal;
}

export interface SendOptions extends CallOptions {
  wait?: boolean;
  ttl?: number;
  key?: string;
  owner?: string;
  idempotent?: boolean;
}

export interface OutboxOptions extends CallOptions {
  ttl?: number;
  key?: string;
  once?: boolean;
  force?: boolean;
  /** Keep the handler's reply for `Job.result`. */
  result?: boolean;
  /** The job begins no sooner than after this time. */
  delay?: number;
  /** In place of `delay`: the time to begin, by the agent's clock. */
  at?: Date;
  /** After so many failures the job is a dead letter. */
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
  /** The same, and fail if there is no subscriber. */
  require?: boolean;
  /** Wait until all subscribers have handled the message. */
  acked?: boolean;
}

export interface SubscribeOptions {
  /** Each message goes to one subscriber of this group. */
  group?: string;
  /** With `group`: how many messages it has at once; 1 by default. */
  slots?: number;
  /** It ends after so many messages. */
  limit?: number;
  /** Gets the number of missed messages, or undefined if that is unknown. Without it, `onError` is told. */
  onLagged?: (lost: number | undefined) => void;
}

export interface ListenOptions extends Omit<SubscribeOptions, "group" | "slots"> {
  /** The node is a member of these while the listener lasts. */
  group?: string | string[];
  /** How many handlers run at once; 1 by default. */
  slots?: number;
  /** False: it gets copies of all but requests. */
  answer?: boolean;
  /** True: it gets copies of all messages, which never count as handled. */
  watch?: boolean;
  /** After so many milliseconds a message fails, and its signal aborts. An hour by default; Infinity for no limit. */
  timeout?: number;
}

/** Its result, or that of its promise, is the reply to a request or the result of a job. An exception fails the message. */
export type Handler = (message: Message) => Body;

/** A connection to an agent. A node may be a group, such as "@workers". A call that fails rejects with a ParleyError. */
export interface Client {
  /** The name of the agent's node. It may change when the client reconnects. */
  readonly node: string;
  /** Whether the client has a connection at this moment. */
  readonly connected: boolean;
  /** Resolves when the client has been closed. It never rejects. */
  readonly closed: Promise<void>;

  /** Sends a message, and waits until it is handled. Returns the node that handled it. */
  send(node: string, topic: string, body?: Body, options?: SendOptions): Promise<string>;
  /** Sends a message, and returns the reply of its handler. */
  request(node: string, topic: string, body?: Body, options?: SendOptions): Promise<Reply>;
  /** Stores a message on the agent's disk. The agent delivers it when the node is there, and retries. */
  outbox(node: string, topic: string, body?: Body, options?: OutboxOptions): Promise<Stored & Job>;
  /** Returns the handle of a job that any program has stored at the client's present agent. The agent is asked only by its methods. */
  job(id: string): Job;
  /** Sends a message to all other nodes, or to the group `to`. With `reliable`, `to` or `headers`, waits until all have handled it. */
  broadcast(topic: string, body?: Body, options?: BroadcastOptions): Promise<Receipt>;
  /** Queues a one-way message. Without `confirm` it waits only for room, and a later failure goes to `onError` and to `flush`. */
  push(node: string, topic: string, body?: Body, options?: PushOptions): Promise<void>;
  /** Publishes a message, and returns the receipt. */
  publish(topic: string, body: Body, options: PublishOptions & ({ acked: true } | { require: true } | { confirm: true })): Promise<Published>;
  /** Queues a message for the subscribers of a topic. It waits only for room, and a later failure goes to `onError` and to `flush`. */
  publish(topic: string, body?: Body, options?: PublishOptions): Promise<Published | undefined>;
  /** Waits until the agent has queued the earlier pushes and publishes. Rejects if any failed since the last flush. */
  flush(options: { timeout?: number }): Promise<void>;
  /** Flushes without a time limit. */
  flush(): Promise<void>;

  /** Calls the handler with the messages for this node on some topics or patterns, or on all with null. */
  listen(topics: string | string[] | null, handler: Handler): Promise<Listener>;
  listen(topics: string | string[] | null, options: ListenOptions, handler: Handler): Promise<Listener>;
  /** Receives what is published on a topic or pattern, with a handler or by "for await". It returns when the publishers know. */
  subscribe(topic: string, handler: Handler): Promise<Listener>;
  subscribe(topic: string, options: SubscribeOptions, handler: Handler): Promise<Listener>;
  subscribe(topic: string, options?: SubscribeOptions): Promise<Subscription>;

  /** Returns the nodes that the agent knows, its own too. */
  members(options?: QueryOptions): Promise<Member[]>;
  /** Returns a map that the agent's configuration names. The agent is asked only by the map's methods. Values are not checked against V. */
  map<V = any>(name: string, options?: MapOptions): SharedMap<V>;

  /**
   * Serves until SIGTERM, Ctrl-C or `stop`, and then closes the client. A second of those cancels the handlers, as does the end of `grace`.
   * Two signals within half a second count as one.
   * It also ends when no listener, subscription, watch or held key is left. It rejects with the error of one that the agent has ended for good.
   */
  serve(options?: ServeOptions): Promise<void>;
  /** Does to `serve` what SIGTERM does. A handler may call it, but must not await `drain` or `close`, which wait for the handler. */
  stop(): void;
  /** Drains all listeners and subscriptions, and waits for their end. Watches end, and held keys stay until `close`. */
  drain(options?: StopOptions): Promise<void>;
  /**
   * Drains the handlers, flushes, and disconnects. Subscriptions without a handler are cancelled, and so are calls under way.
   * Without `onError`, it rejects where `flush` would.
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
  /** A web server whose requests use the client. It closes beside the drain and before the client, and `serve` then needs no listener. */
  server?: WebServer;
}

/** What `serve` uses of Node's http.Server. */
export interface WebServer {
  close(callback: (error?: Error) => void): unknown;
  closeIdleConnections?(): void;
  closeAllConnections?(): void;
}

export interface StopOptions {
  /** Handlers that take longer are cancelled, and a frozen agent is no longer waited for. By default there is no limit. */
  grace?: number;
}

/** A listener or subscription that calls a handler. */
export interface Listener {
  /** Leaves the groups, handles the messages that the agent has accepted, and ends. Nothing is lost. */
  drain(): Promise<void>;
  /** Ends at once. The signals of its messages abort, and the senders of unanswered messages get UNKNOWN. */
  cancel(): void;
  /** Waits until it has ended. Rejects if the agent ended it for good. */
  wait(): Promise<void>;
}

/** A subscription for one loop. A message counts as handled when the loop asks for the next one. Leaving the loop cancels it. */
export interface Subscription extends AsyncIterable<Message> {
  /** Takes no new messages. The loop ends after those that the agent has accepted, so nothing is lost. */
  drain(): void;
  /** Ends at once. The senders of unanswered messages get UNKNOWN. */
  cancel(): void;
}

export interface MapOptions {
  /** For each method; 5000 by default. */
  timeout?: number;
  /** Fail rather than use a copy that has not caught up with the other nodes. */
  wait?: boolean;
}

/** The state of an agent's copy: it has caught up with another node, has found no other, may still lack keys, or has other options than another node's. */
export type Sync = "caught_up" | "alone" | "behind" | "conflict";

/**
 * A map that the agent shares with other nodes. A write resolves when the agent's copy has it.
 * A value is whatever JSON can express, and null is a value too. Any other, such as NaN or a Set, rejects with a TypeError.
 */
export interface SharedMap<V = any> {
  /** The state of the agent's copy at its latest answer. */
  readonly sync: Sync | undefined;
  /** Returns undefined if the map has no such key. */
  get(key: string): Promise<V | undefined>;
  /** Of concurrent writes, the latest wins. */
  set(key: string, value: V): Promise<void>;
  /** Sets a value that loses to every `set` and `delete` of the key, earlier or later, at any node. */
  setDefault(key: string, value: V): Promise<void>;
  /** A missing key is no error. */
  delete(key: string): Promise<void>;
  /** Returns the keys that begin with the prefix, sorted, with their values. */
  list(prefix?: string): Promise<Map<string, V>>;
  /** Follows the keys that begin with the prefix: first a "set" for each, then "ready", then each change. */
  watch(prefix?: string): Promise<Watch<V>>;
  /** Sets a key of an owned map for as long as the client is connected, and again after each reconnect. */
  hold(key: string, value: V): Promise<Hold<V>>;
}

/**
 * An event of a watch. At "ready" the changes so far add up to the agent's copy; it comes again after each reconnect.
 * An "unreadable" key has a value that is too large for a client.
 */
export type Change<V = any> =
  | { kind: "set"; key: string; value: V; error?: undefined }
  | { kind: "delete"; key: string; value?: undefined; error?: undefined }
  | { kind: "ready"; key?: undefined; value?: undefined; error?: undefined }
  | { kind: "unreadable"; key: string; value?: undefined; error: ParleyError };

/** The changes of a map, for one loop. Leaving the loop cancels it. A slow loop misses no key, but may skip values. */
export interface Watch<V = any> extends AsyncIterable<Change<V>> {
  /** Ends the watch and its loop. */
  cancel(): void;
}

/** A held key. It lasts until `release`, or the end of the client. */
export interface Hold<V = any> {
  /** Changes the value. The key is never missing in between, and keeps its value if this fails. */
  set(value: V): Promise<void>;
  /** Gives up the key, and waits until the agent has confirmed that, for the map's timeout at most. */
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
  /** The node that replied. For the result of a job, the node or group that the job was for. */
  readonly node: string;
}

/** Builds a message for the test of a handler. By default it is a request on the topic "default", whose signal never aborts. */
export const Message: new (body?: Body, fields?: MessageFields) => Message;
export type MessageFields = Partial<Omit<Message, keyof Content>>;

export interface Message extends Content {
  readonly kind: "send" | "request" | "push" | "outbox" | "broadcast" | "publish" | "kept";
  /** The sending node; empty for an SP program. */
  readonly sender: string;
  /** Whether a certificate proves the sender. */
  readonly proven: boolean;
  readonly topic: string;
  /** The group that the message was for, with its "@". */
  readonly group: string | undefined;
  readonly headers: Record<string, string>;
  /** The same for each repeat of the message. A subscription has it only in a group. */
  readonly id: string | undefined;
  /** Of a stored job: 1, and one more for each failure but NotNow. Undefined if the sender or the agent is too old. */
  readonly attempt?: number | undefined;
  /** Aborts when the work should stop, because its sender or the connection is gone. */
  readonly signal: AbortSignal;
}

/** A message in the agent's outbox. */
export interface Stored {
  id: string;
  receiver: string;
  /** Why it may wait for long. */
  warning?: string;
}

export interface QueryOptions {
  /** 5000 by default. */
  timeout?: number;
  signal?: AbortSignal;
}

export interface WaitOptions {
  /** By default there is no limit. With 0 the call does not wait for the job. */
  timeout?: number;
  /** Ends the wait; the job goes on. */
  signal?: AbortSignal;
}

/** The handle of a stored job. Each method rejects with a NotFoundError if the agent has never had the id, or has forgotten it. */
export interface Job {
  readonly id: string;
  status(options?: QueryOptions): Promise<JobStatus>;
  /** Returns the status when the job has ended, or at the timeout. It goes on across a restart of the agent. */
  wait(options?: WaitOptions): Promise<JobStatus>;
  /** Waits likewise, and returns the handler's reply. It rejects with the code "timeout", "job_failed", "job_cancelled" or "no_result". */
  result(options?: WaitOptions): Promise<Reply>;
  /** Returns the status afterwards. A job that is done stays done. */
  cancel(options?: QueryOptions): Promise<JobStatus>;
  /** Begins a failed or delayed job now, and returns the status afterwards. */
  retry(options?: QueryOptions): Promise<JobStatus>;
}

export interface JobStatus {
  id: string;
  /** In the last three, the job has ended. */
  state: "delayed" | "waiting" | "running" | "done" | "failed" | "cancelled";
  /** Of a failed job. */
  reason: "failed" | "expired" | "damaged" | "unknown" | undefined;
  /** The latest error, or why a job that is done has no result. */
  why: string | undefined;
  topic: string | undefined;
  /** The number of failed attempts. */
  attempts: number;
  /** When a delayed job begins. */
  at: Date | undefined;
  ended: Date | undefined;
  /** The member of a group that has the job and has not answered. */
  member: string | undefined;
  /** A handler may have run, although no answer says so. */
  maybeHandled: boolean;
  hasResult: boolean;
}

/** A node of the cluster. */
export interface Member {
  name: string;
  addr: string;
  status: "alive" | "left" | "failed";
  tags: Record<string, string>;
  /** When the status began, as the agent saw it. */
  since: Date;
  /** It is the agent's own node. */
  self: boolean;
  /** It cannot be dialed at `addr`. */
  leaf: boolean;
}

/** The number of nodes that a broadcast was for and, if it was reliable, those that handled it. */
export interface Receipt {
  members: number;
  handled: string[];
}

/** The numbers of nodes and groups that a publish was for and, if it was acked, those that handled it. */
export interface Published {
  nodes: number;
  groups: number;
  handled: string[];
}
