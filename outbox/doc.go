// Package outbox delivers messages durably, also to nodes that are down or have not joined
// yet. A sender opens an [Outbox], a receiver an [Inbox].
//
//	out, err := outbox.Open(dir, mail, node, outbox.Config{}) // a *unicast.Messenger, a *cluster.Node
//	…
//	defer out.Close()
//	id, err := out.Put(ctx, "billing-2", "invoice.create", body, outbox.Options{TTL: time.Hour})
//
// and on billing-2:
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
//   - When Put returns nil, the message is synced to disk. It survives a crash of either
//     process or machine.
//   - Each receiver has its own queue, and gets its messages in the order of the Puts.
//   - A message takes effect exactly once: the [Handler]'s writes to its [Tx] and the mark
//     that it was handled are one transaction. The handler itself may run again after a crash.
//   - A message is not handled after its time to live.
//   - A message that cannot be delivered is set aside as a dead letter, with a [Reason].
//     It can be listed and retried.
//
// # Jobs
//
// [Outbox.Job] and [Outbox.Wait] tell what has become of a message, [Outbox.Remove] cancels it, and [Outbox.Retry]
// repeats it. [Options] can give it a time to begin and its own number of attempts, and can ask for its result:
//
//	id, err := out.Put(ctx, "@math", "square", []byte("3"), outbox.Options{Result: true, Attempts: 3})
//	…
//	job, err := out.Wait(ctx, id) // job.Result is what the Handler gave to tx.SetResult
//
// A result is committed with the mark that its message was handled, and then with the removal of the message from
// its queue. So it survives a crash of either side, and is that of a run which took effect.
//
// A message with Result, At or Attempts has a number of 19 digits in its ID, made of the time and of chance. It keeps
// that ID through delays and retries. The ID is no secret.
//
// # IDs and restores
//
// An ID is never issued twice, even if the directory is restored from a backup, and neither is a Message.ID.
// Numbers start at 1 only in a new directory. After each later Open they continue from the system time in
// microseconds, so they ascend but are not consecutive. If that clock is unset or behind, they jump by a random
// amount instead. [Outbox.Job] returns [ErrNotFound] for an ID that was issued after the backup.
//
// Every message that is stored after a restore of either side is delivered, and gets its own result.
//
// # Limits of the guarantees
//
//   - Effects outside the Tx may happen twice. Message.ID identifies a redelivery.
//   - The time that a batch spends on the wire does not count against a time to live.
//   - A message that expires in flight becomes [Unknown] if its receiver stays away for
//     some minutes. It may have been handled.
//   - An Inbox in a new directory gets again what the old one had not acknowledged.
//   - An Inbox restored from an older copy has lost what it acknowledged since. Both nodes
//     log that and count it as Missed.
//   - An Outbox restored from an older copy may deliver that copy's messages again, with another
//     Message.ID, and has lost the messages, results and idempotency keys stored since. A message of
//     that copy that was given up or removed afterwards can be reported as done if its receiver runs
//     release 0.4 or earlier, which keeps no record of the messages that it has skipped.
//   - If an Inbox's mark of a sender is damaged, that sender repeats its unacknowledged messages
//     with another Message.ID.
//   - Damage to the newer of bbolt's two meta pages looks like a crash during a commit, so the
//     last transaction is lost unnoticed. Other damage is detected; see [Open] and [Stats].
//
// # Failures and order
//
// After a handler error the message stays at the head of its queue. It is retried after
// 100 ms, with the pause doubling up to Config.MaxBackoff. When the attempts have spread over
// Config.RetryFor, it becomes a dead letter, and the queue moves on. [ErrNever] does that at once.
// A rejection by the receiver's policy (see package identity) counts as a handler error.
//
// [ErrNotNow] does not count. The message holds up its queue, whatever the topics behind it,
// until it is handled, removed or expires. [Outbox.List] names it in the entries behind it,
// and the log warns after 30 seconds.
//
// Times to live ignore changes of the system clock while the process runs. Downtime is
// measured by the system clock, but never extends a time to live.
//
// # Links
//
// Several batches are in flight to a node, and their size follows the link and the handler. No time limit
// ends a batch that is moving. A batch is repeated after a broken connection, or when the receiver has not
// taken all of it: a batch that has waited there for a second is discarded, since its messages may have been
// removed. A node of an earlier release gets one batch at a time.
//
// # Long handlers
//
// A handler may run for InboxConfig.HandleTimeout, however long the sender's requests last. The sender
// asks for its state meanwhile: [Entry].Running says since when it runs, and [Outbox.Remove] cancels it.
//
// A node that shuts down answers those requests until its handlers have ended. It cancels them when a
// tenth of the mailbox's time is left, at most two seconds, and reports that. Such an attempt does not count.
//
// # Groups
//
// A message for "@workers" or "@role=web" stays on disk until one member has handled it. It goes
// to a member only when that has a free slot, or expects one within a few round trips. Messages
// of a topic start oldest first, but there is no order among them: one that fails is retried at
// another member and holds up no other.
// Its attempts spread over Config.GroupRetryFor.
//
// The Outbox records the member before it sends. After a crash or a broken connection it asks
// that member for the result, and the handler runs on meanwhile. The message goes to another
// member, with the same Message.ID, if the first:
//   - stopped or restarted without having committed it, or
//   - is silent for Config.FailOver.
//
// So a message takes effect at most once at each member, and at least once in the group. Such a
// lost attempt counts as a failure, unless a shutdown cut it off. [Options.Once] allows no second attempt.
//
// A slot waits for no disk: messages are sent ahead, and the next one begins while the last is committed. A crash
// of the member therefore also takes the messages that wait there, and repeats up to 256 that have just ended.
// That does not apply with Options.Once, to a last attempt, after a lost one, or with a time to live of up to twice
// Config.FailOver. A transaction still waits for the commit before it, as does a handler that is not concurrent.
//
// # Concurrency
//
// All methods are safe for concurrent use. Concurrent Puts share one sync. An Inbox handles
// one message at a time, except with InboxConfig.Concurrent, and messages of all senders share
// syncs. A process may end without Close and loses nothing.
// A directory belongs to one node and to one process at a time.
//
// # Bounds
//
//	waiting messages     Config.MaxBytes       Put returns *FullError
//	receivers            16,384                Put returns *FullError
//	ended jobs           Config.MaxResultBytes the oldest are dropped; results are counted and logged
//	dead letters         Config.MaxDeadBytes   the oldest are dropped, counted and logged
//	in flight to a node  7 MiB or one message  less on a thin link, or while the handler is slow
//	in flight in all     the mailbox's memory  other receivers wait
//	streams of a sender  16                    the Inbox forgets the oldest
//	streams of an Inbox  65,536                those idle for an hour go, or new senders wait
//	attempts of a group  1,024 at once         further messages wait
//	slow handlers        256 senders at once   further senders wait
//	results of an Inbox  256 MiB               the oldest of the sender with the most go
//	failures of a member 4,096                 the oldest of the sender with the most go
//	receipts of a member 65,536                the oldest of the sender with the most go
//
// An Outbox uses one stream for each receiver, so a node should have at most 16 Outboxes for
// one receiver. If a forgotten stream returns, its unacknowledged batches are handled again.
//
// # Disk space
//
// On a full disk Put fails with [ErrDiskFull]. An existing Outbox still opens, delivers and
// removes, since it records that in free pages of its file. Where overwriting a block needs a
// new one, as on btrfs, ZFS and APFS, it opens but waits for room to deliver. Many dead letters
// between delivered messages need about 250 bytes of room each.
//
// A result needs room too, and waits for it at its receiver. So may a delayed job, to begin or to be removed.
// An Inbox without room holds up to 32 MiB of results in memory. If it ends before their senders have them, those jobs
// are done without a result.
//
// When two thirds of the file have been unused for about two seconds, the Outbox replaces it by a
// compact copy. A crash leaves the old or the new file. On Linux an Outbox without waiting
// messages needs no room for that copy.
//
// If the final sync of a commit fails, the file is replaced by a copy. Writes fail until the disk
// has room for that copy.
//
// # Formats
//
// Both files use go.etcd.io/bbolt. Each record has a CRC-32C that is verified on every read.
// Opening a file verifies its structure, the waiting messages and the marks. If another program replaces,
// removes or truncates an open file, all further calls fail; see Stats.Disabled.
//
// Batches travel on the reserved topic "$outbox"; codec.Version describes their bytes. A
// stream is a sequence without gaps, in which a withdrawn message is an explicit skip. So one
// number per stream lets the receiver recognise any late copy, and a skipped message is
// certainly unhandled. (Sequence numbers: Birrell and Nelson, Implementing Remote Procedure
// Calls, 1984. Mark and effect in one transaction: Gray and Reuter, Transaction Processing, 1992.)
package outbox
