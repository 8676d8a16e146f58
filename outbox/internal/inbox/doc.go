// Package inbox implements the receiving side of durable delivery, which package outbox exposes as outbox.Inbox.
//
// An [Inbox] receives requests on reserved topics of a mailbox (normally a unicast.Messenger), calls the
// application's [Handler], and commits the handler's writes to a store.Store together with a record that the message
// was handled. That record makes a redelivery harmless. For messages to a node it is a watermark per sender, and for
// group jobs it is a receipt per job.
//
// A batch for this node enters at [Inbox.Accept] in batch.go. A job for a group enters at startJob in group_job.go.
// Both reach the disk through the goroutine in worker.go. docs/internals/outbox.md describes the design.
package inbox
