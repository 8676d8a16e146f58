package outbox

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/timeout"
)

// Config configures an Outbox. The zero value selects the defaults.
type Config struct {
	// MaxMessage is the largest body in bytes. It must not exceed the limit of either node's
	// Messenger. Default 1 MiB, at most 16 MiB less 1 KiB.
	MaxMessage int

	// MaxBytes limits all waiting messages together. Each counts its body, topic and key, and 79
	// bytes of overhead. Default 256 MiB.
	MaxBytes int64

	// MaxDeadBytes limits the dead letters, apart from MaxBytes. Default 64 MiB.
	MaxDeadBytes int64

	// MaxAttempts is the number of handler errors that makes a message a dead letter. Default 10.
	MaxAttempts int

	// MaxBackoff is the longest pause between those attempts. Default 1 minute.
	MaxBackoff time.Duration

	// FailOver is how long a member of a group may be silent before its message goes to another
	// member. Default 1 minute.
	FailOver time.Duration

	// Logger receives the log. Default slog.Default().
	Logger *slog.Logger

	noSync   bool          // for tests
	maxTasks int           // for tests; default maxTasks
	grace    time.Duration // for tests: how long a receiver that went away may take to come back and answer
}

// InboxConfig configures an Inbox. The zero value selects the defaults.
type InboxConfig struct {
	// HandleTimeout is the time after which a handler's context ends. The wait for a slot of a
	// unicast.Limit does not count. Default 1 hour; negative: no limit.
	HandleTimeout time.Duration

	// Concurrent says that the Handler is safe for concurrent calls. Messages for groups are
	// then handled in parallel: as many as the mailbox's handler has slots for their topic (see
	// unicast.Limit), or 64. Transactions stay serial, from the first use of a Tx until its
	// handler returns, so a handler should do its slow work first.
	Concurrent bool

	// GroupTimeout replaces HandleTimeout for those parallel calls. Default 1 hour; negative: no limit.
	GroupTimeout time.Duration

	// MaxWaiting limits the bytes of batches that wait for the handler. Further batches are
	// rejected as busy, and their senders retry. Default 16 MiB.
	MaxWaiting int

	// Logger receives the log. Default slog.Default().
	Logger *slog.Logger

	noSync     bool // for tests
	maxStreams int  // for tests; default maxStreams; also limits receipts
}

// Fixed names and limits.
const (
	reservedTopic  = "$outbox"
	mailboxService = "unicast-rep" // what a node offers that can be asked

	batchBytes       = 1 << 20          // of messages in a batch, or one message
	firstBytes       = 1 << 10          // of the first batch for a receiver, whose answer says how much it takes
	attemptTimeout   = 30 * time.Second // for a batch to be handled
	maxDelivering    = 64               // receivers that are sent to at once, and batches in memory
	maxReceivers     = 16384            // with a queue; then one that is empty gives way
	maxStreams       = 65536            // that an Inbox knows
	streamMemory     = time.Hour        // for which it certainly does, unless their sender has begun others
	sweepInterval    = time.Minute      // between two searches for streams to forget
	maxSenderStreams = 16               // of these, of one sender
	commitBytes      = 4 << 20          // of Puts that share a sync; one may have more
	commitOps        = 4096
	keyMemory        = time.Hour        // for which an idempotency key is remembered
	maxKeys          = 65536            // that are remembered; then the oldest are not
	maxTxBytes       = 16 << 20         // that a Tx writes
	stallTime        = 30 * time.Second // before a message that is put off is logged
)

// The pauses between attempts. Each user has a copy.
var (
	whileSilent = await.Backoff{Min: 20 * time.Millisecond, Max: 2 * time.Second}
	whileNotNow = await.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
)

func (c *Config) whileFailing() await.Backoff {
	return await.Backoff{Min: whileNotNow.Min, Max: c.MaxBackoff}
}

func (c Config) withDefaults() (Config, error) {
	if most := codec.MaxBody - 1<<10; c.MaxMessage < 0 || c.MaxMessage > most {
		return c, fmt.Errorf("outbox: config: MaxMessage is %d bytes, allowed are 1 to %d", c.MaxMessage, most)
	}
	err := cmp.Or(
		orDefault("MaxMessage", &c.MaxMessage, 1<<20),
		orDefault("MaxBytes", &c.MaxBytes, 256<<20),
		orDefault("MaxDeadBytes", &c.MaxDeadBytes, 64<<20),
		orDefault("MaxAttempts", &c.MaxAttempts, 10),
		orDefault("MaxBackoff", &c.MaxBackoff, time.Minute),
		orDefault("FailOver", &c.FailOver, time.Minute),
	)
	c.maxTasks, c.grace = cmp.Or(c.maxTasks, maxTasks), cmp.Or(c.grace, c.MaxBackoff+attemptTimeout)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return c, err
}

func (c InboxConfig) withDefaults() (InboxConfig, error) {
	err := orDefault("MaxWaiting", &c.MaxWaiting, 16<<20)
	c.HandleTimeout, c.GroupTimeout = cmp.Or(c.HandleTimeout, timeout.Default), cmp.Or(c.GroupTimeout, timeout.Default)
	c.maxStreams, c.Logger = cmp.Or(c.maxStreams, maxStreams), cmp.Or(c.Logger, slog.Default())
	return c, err
}

// orDefault replaces a zero field by its default, and rejects a negative one.
func orDefault[T int | ~int64](name string, field *T, def T) error {
	if *field = cmp.Or(*field, def); *field < 0 {
		return fmt.Errorf("outbox: config: %s is %v, it cannot be negative", name, *field)
	}
	return nil
}
