// Package outbox provides durable, ordered message delivery and a job queue. Messages are persisted on the sender's
// disk and retried until they are handled, even if the receiver is down or has not joined the cluster yet.
//
// The main names are:
//   - [Open] opens the sender's [Outbox]. A parley.Node with a data directory already has one.
//   - [Outbox.Put] stores a message for a node or a group, with [Options] such as a TTL or an idempotency key.
//   - [Outbox.Job] and [Outbox.Wait] return a message's state and result as a [Job].
//   - [Outbox.List], [Outbox.Retry] and [Outbox.Remove] manage queued messages and dead letters.
//   - [OpenInbox] opens the receiver's [Inbox], which passes each [Message] to a [Handler].
//   - [Tx] is the transaction in which a handler writes its effects exactly once.
//   - [ErrNotNow] and [ErrNever] let a handler postpone a message or fail it permanently.
//
// On the sender:
//
//	out, err := outbox.Open(dir, mail, node, outbox.Config{}) // a *unicast.Messenger, a *cluster.Node
//	…
//	defer out.Close()
//	id, err := out.Put(ctx, "billing-2", "invoice.create", body, outbox.Options{TTL: time.Hour})
//
// On the receiver, billing-2:
//
//	in, err := outbox.OpenInbox(dir, mail, node, outbox.HandlerFunc(
//		func(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
//			return tx.Put("invoices", []byte(m.ID), m.Body)
//		}), outbox.InboxConfig{})
//	…
//	defer in.Close()
//
// # Guarantees
//
//   - When Put returns nil, the message has been synced to disk. It survives a crash of either process or machine.
//   - Each receiving node has a separate queue and receives its messages in the order in which they were stored.
//   - A message takes effect exactly once, because the [Handler]'s writes to its [Tx] are committed atomically with the
//     record that the message was handled. The handler itself may run again after a crash.
//   - A message is not handled after its time to live (TTL) expires.
//   - A message that cannot be delivered becomes a dead letter, with a [Reason]. It is kept until it is retried or removed.
//
// # Jobs
//
// [Outbox.Job] and [Outbox.Wait] report the state of a message, [Outbox.Remove] cancels it, and [Outbox.Retry]
// requeues it. [Options] can schedule a message for later, limit its attempts, and request its result:
//
//	id, err := out.Put(ctx, "@math", "square", []byte("3"), outbox.Options{Result: true, Attempts: 3})
//	…
//	job, err := out.Wait(ctx, id) // job.Result is what the Handler passed to tx.SetResult
//
// The receiver commits a result together with the record that the message was handled, and the sender commits it
// together with the removal of the message from its queue. A result therefore survives a crash of either side, and
// always comes from a run that took effect.
//
// The ID of a message with Result, At or Attempts contains a 19-digit number derived from the time, the node's name and
// a random value. The message keeps this ID across delays and retries. Do not treat the ID as a secret.
//
// # Retries and ordering
//
// When a handler returns an error, the message stays at the head of its queue and is retried with exponential backoff,
// from 100 ms up to Config.MaxBackoff. Once the attempts have spanned Config.RetryFor, the message becomes a dead
// letter and the next message is delivered. [ErrNever] makes it a dead letter immediately. A rejection by the
// receiver's policy (see package identity) counts as a handler error.
//
// If a receiver crashes twice with the same messages in flight, they are sent one at a time, and each further crash
// counts as a handler error.
//
// [ErrNotNow] does not count as a failed attempt. The message blocks all later messages in its queue, regardless of
// their topics, until it is handled, is removed or expires. [Outbox.List] shows which message blocks the others, and a
// warning is logged after 30 seconds.
//
// While the process runs, TTLs are unaffected by changes to the system clock. Downtime is measured with the system
// clock, but never extends a TTL.
//
// # Groups
//
// A message for a group, such as "@workers" or "@role=web", stays on disk until one member has handled it. It is sent
// to a member only when that member has a free handler slot, or expects one within a few round trips. The messages of
// a topic start oldest first but are otherwise unordered: a message that fails is retried on another member and does
// not block other messages. Its attempts span Config.GroupRetryFor.
//
// The Outbox records the chosen member before it sends a message. After a crash or a broken connection, it asks that
// member for the outcome, and the handler keeps running in the meantime. The message fails over to another member, with
// the same Message.ID, if the first member:
//   - stopped or restarted without committing the message, or
//   - does not respond for Config.FailOver.
//
// A message therefore takes effect at most once on each member and at least once in the group. After two consecutive
// attempts are lost in this way, the message is retried in isolation from other group messages. A lost attempt counts
// as a failure only if it was isolated. A graceful shutdown normally causes neither isolation nor a failure.
// [Options.Once] disables second attempts.
//
// To keep handler slots from waiting for the disk, messages are prefetched, and the next one starts while the previous
// one is being committed. A crash of the member therefore also affects the messages that were prefetched, and repeats
// up to 256 messages that had just finished. This pipelining is not used with Options.Once, for a final attempt, after
// a lost attempt, or with a TTL of up to twice Config.FailOver. A transaction still waits for the preceding commit, as
// does a handler that is not concurrent.
//
// # Long-running handlers
//
// A handler may run for InboxConfig.HandleTimeout, regardless of the sender's request timeout. The sender polls the
// handler's state while it runs: [Entry].Running reports when it started, and [Outbox.Remove] cancels it.
//
// During a graceful shutdown, the receiver answers these polls until its handlers have returned. When a tenth of the
// Messenger's shutdown timeout remains (at most two seconds), it cancels the handlers and notifies the senders. The
// interrupted attempts do not count as failures.
//
// # Concurrency
//
// All methods are safe for concurrent use. Concurrent calls to Put share one disk sync. An Inbox handles one message at
// a time unless InboxConfig.Concurrent is set, and messages from all senders share syncs. A process that exits without
// calling Close loses no data. A directory belongs to one node, and only one process can have it open at a time.
//
// # IDs and restored backups
//
// Neither an [ID] nor a Message.ID is ever issued twice, even if the directory is restored from a backup. Sequence
// numbers start at 1 only in a new directory. After each later Open, they continue from the system time in
// microseconds plus a hash of the node's name, so they increase but are not consecutive, and differ from those of other
// nodes. If the clock is unset or behind, they jump by a random amount instead. [Outbox.Job] returns [ErrNotFound] for
// an ID that was issued after the backup was taken.
//
// Every message that is stored after either side has been restored is delivered and gets its own result.
//
// # Exceptions to the guarantees
//
//   - Side effects outside the Tx may happen twice. Use Message.ID to detect a redelivery.
//   - The time that a batch spends in transit does not count toward a TTL.
//   - A message that expires in flight becomes a dead letter with the reason [Unknown] if its receiver stays
//     unreachable for several minutes. It may have been handled.
//   - If an Inbox moves to a new directory, it again receives any messages that the previous Inbox had not
//     acknowledged.
//   - An Inbox restored from a backup loses the messages that it acknowledged after the backup. Both nodes log the
//     loss and count it as Missed.
//   - An Outbox restored from a backup may redeliver the messages in the backup with a different Message.ID. It loses
//     the messages, results and idempotency keys stored after the backup.
//   - If an Inbox's record of a sender's progress is damaged, that sender resends its unacknowledged messages with a
//     different Message.ID.
//   - Damage to the newer of bbolt's two meta pages is indistinguishable from a crash during a commit, so the last
//     transaction is silently lost. All other damage is detected; see [Open] and [Stats].
//
// # Limits
//
//	Resource                   Limit                  At the limit
//	messages and dead letters  Config.MaxBytes        Put returns *FullError
//	idempotency keys           see Config.MaxBytes    Put returns *FullError for a new key
//	receivers                  16,384                 Put returns *FullError
//	unread results             Config.MaxResultBytes  Put returns *FullError for Options.Result; further results wait
//	other finished jobs        Config.MaxResultBytes  the largest receiver's oldest are evicted
//	in flight to one node      7 MiB or one message   (lower with little bandwidth or a slow handler)
//	in flight in total         Messenger's memory     other receivers wait
//	streams per sender         16                     the Inbox evicts the oldest
//	streams per Inbox          65,536                 streams idle for an hour are evicted, or new senders wait
//	attempts per group         1,024 concurrently     further messages wait
//	senders in slow handlers   256 concurrently       further senders wait
//	results per Inbox          256 MiB                the oldest from the sender with the most are evicted
//	failure records per member 4,096                  the oldest from the sender with the most are evicted
//	receipts per member        65,536                 the oldest from the sender with the most are evicted
//
// A stream is the sequence of messages from one Outbox to one receiver, so a node should have at most 16 Outboxes that
// send to the same receiver. If an evicted stream resumes, its unacknowledged batches are handled again. A receipt is a
// group member's record that it has handled a message.
//
// # Disk space
//
// When the disk is full, Put fails with [ErrDiskFull]. An existing Outbox can still be opened and can deliver and remove
// messages, because it records those changes in free pages of its file. On copy-on-write file systems such as btrfs,
// ZFS and APFS, it can be opened but does not deliver until space is available. When many dead letters are interleaved
// with delivered messages, each needs about 250 bytes of free space.
//
// Storing a result also needs disk space; the result stays on the receiver until the sender has space. Starting or
// removing a delayed job may wait for space too. An Inbox on a full disk keeps up to 32 MiB of results in memory. If it
// stops before the senders have fetched them, those jobs are done without a result.
//
// When two thirds of the file have been unused for about two seconds, the Outbox replaces the file with a compacted
// copy. A crash leaves either the old or the new file. On Linux, an Outbox with no queued messages needs no free space
// for the copy.
//
// If the final sync of a commit fails, the file is replaced with a copy. Writes fail until the disk has space for it.
//
// # Batching and flow control
//
// Several batches can be in flight to a node, and their size adapts to the speed of the link and the handler. A batch
// never times out while data is being transferred. It is resent after a broken connection, or if the receiver did not
// accept all of it. The receiver discards a batch that has been queued for a second, because the sender may have
// removed its messages in the meantime.
//
// # Storage and wire formats
//
// The Outbox and the Inbox each use a go.etcd.io/bbolt file. Every record has a CRC-32C checksum that is verified on
// each read. Opening a file verifies its structure, the queued messages and the progress of each stream. If another
// program replaces, removes or truncates an open file, all further calls fail; see Stats.Disabled.
//
// Batches are sent on the reserved topic "$outbox". The sequence numbers of a stream
// have no gaps, because a withdrawn message is sent as an explicit skip. One number per stream is therefore
// enough for the receiver to recognize any late duplicate, and a skipped message is guaranteed not to have been handled.
// For sequence numbers, see Birrell and Nelson, Implementing Remote Procedure Calls, 1984. For committing the progress
// and the effect in one transaction, see Gray and Reuter, Transaction Processing, 1992.
package outbox

// The node_*.go files deliver messages to one node, and the group_*.go files to a group. node_deliver.go and
// group_record.go compute the backoff after a failure. node_answer.go and group_assignment.go turn a message that keeps
// failing into a dead letter. The receiving side is in internal/inbox.
