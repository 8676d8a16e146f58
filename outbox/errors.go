package outbox

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

// Errors for use with errors.Is.
var (
	// ErrNotNow is returned by a Handler to postpone a message. The message is retried without counting a
	// failure, and later messages wait behind it.
	ErrNotNow = inbox.ErrNotNow

	// ErrNever is returned by a Handler to report a permanent failure. The message becomes a dead letter
	// immediately.
	ErrNever = inbox.ErrNever

	// ErrRemoved is the cancellation cause of a Handler's context when the sender has removed the message.
	ErrRemoved = inbox.ErrRemoved

	// ErrDiskFull means that nothing was stored because the disk is full. A later attempt may succeed.
	ErrDiskFull = store.ErrDiskFull

	// ErrUncertain means that a change may or may not have been persisted, because the context was done during
	// the write or the final sync failed.
	ErrUncertain = store.ErrUncertain

	// ErrNotFound means that the outbox has no message with that ID.
	ErrNotFound = errors.New("no such message")

	// ErrInUse means that another process has the directory open.
	ErrInUse = store.ErrInUse

	// ErrOtherNode means that the directory was created by a node with a different name.
	ErrOtherNode = store.ErrOtherNode

	// ErrReservedTopic is returned for a topic that begins with '$'. It is the same error as
	// unicast.ErrReservedTopic.
	ErrReservedTopic = pattern.ErrReserved

	// ErrNoGroup is returned if Options.Once is set and the receiver is not a group.
	ErrNoGroup = errors.New("the Once option requires a group as the receiver")

	// ErrReadOnly is returned for a write within Inbox.View.
	ErrReadOnly = inbox.ErrReadOnly

	// ErrTxOver means that a Tx was used after its function returned.
	ErrTxOver = inbox.ErrTxDone

	// ErrClosed means that the Outbox or Inbox is closed. It also matches net.ErrClosed.
	ErrClosed = store.ErrClosed
)

// NotNowFor returns an [ErrNotNow] that requests the next attempt after d, with a minimum of 100 ms. A message
// for a group becomes a delayed job until then. A message for a node stays at the head of its queue and blocks
// later messages.
func NotNowFor(d time.Duration) error { return notNowFor(d) }

type notNowFor time.Duration

func (notNowFor) Error() string { return ErrNotNow.Error() }
func (notNowFor) Unwrap() error { return ErrNotNow }

func requestedDelay(err error) time.Duration {
	delay, _ := errors.AsType[notNowFor](err)
	return time.Duration(delay)
}

func clampDelay(asked time.Duration) time.Duration {
	return min(max(asked, notNowBackoff.Min), maxDelay)
}

// FullError reports the limit that a Put would exceed. Nothing was stored. If Used plus Size does not exceed Limit, the
// remaining space is reserved for other receivers; see Config.MaxBytes.
type FullError struct {
	What              string // "messages", "keys" or "results" (all measured in bytes), or "receivers"
	Used, Size, Limit int64  // the amount in use, the amount that the message needs, and the maximum

	unread ID // for "results", a job whose result is unread
}

const (
	fullOfMessages  = "messages"
	fullOfKeys      = "keys"
	fullOfResults   = "results"
	fullOfReceivers = "receivers"
)

// Error describes the limit.
func (e *FullError) Error() string {
	if e.What == fullOfReceivers {
		return fmt.Sprintf("the outbox is full: it has reached its limit of %d receivers", e.Limit)
	}
	usage := fmt.Sprintf("%d of %d bytes are used", e.Used, e.Limit)
	switch e.What {
	case fullOfMessages:
		usage += " for unfinished jobs and dead letters"
	case fullOfKeys:
		usage += " for the idempotency keys of the last hour"
	case fullOfResults:
		usage += " for unread results"
		if e.unread != (ID{}) {
			usage += ", such as that of " + e.unread.String()
		}
		return "the outbox has no space for more results from this receiver until earlier ones are read or expire: " + usage
	}
	if e.Used+e.Size <= e.Limit {
		return fmt.Sprintf("the outbox is full for this receiver: %s, and the rest is reserved for receivers that use less", usage)
	}
	return fmt.Sprintf("the outbox is full: %s, and the message needs %d", usage, e.Size)
}

// KeyError is returned by Put if the idempotency key was already used for a message with a different topic,
// body, Once or Result. Nothing was stored. It matches [unicast.ErrKeyReused].
type KeyError struct {
	Key     string // as given to Put
	First   ID     // the message that first used the key
	Waiting bool   // whether First is still queued or delayed
	Reason  Reason // why First is a dead letter; 0 if it is waiting or was delivered
}

// Error describes the state of the first message.
func (e *KeyError) Error() string {
	fate := "was delivered"
	if e.Waiting {
		fate = "is waiting"
	} else if e.Reason != 0 {
		fate = fmt.Sprintf("is a dead letter (%v)", e.Reason)
	}
	return fmt.Sprintf("%v: %q was used for %v, which %s", unicast.ErrKeyReused, e.Key, e.First, fate)
}

// Unwrap returns unicast.ErrKeyReused.
func (e *KeyError) Unwrap() error { return unicast.ErrKeyReused }

// StoreError reports that a file could not be read or written. It wraps ErrDiskFull, ErrUncertain, a
// *DamagedError or an operating system error.
type StoreError struct {
	Path string // the file
	Err  error  // the cause
}

// Error returns the file path and the cause.
func (e *StoreError) Error() string { return "file " + e.Path + ": " + e.Err.Error() }

// Unwrap returns the cause.
func (e *StoreError) Unwrap() error { return e.Err }

// DamagedError reports data on disk that differs from what was written.
type DamagedError struct {
	What string // "record 17 for node2", "file structure", ...
	Text string // the symptom
}

// Error describes the damaged part and the symptom.
func (e *DamagedError) Error() string { return e.What + " is damaged: " + e.Text }

func wrapStoreError(path string, err error) error {
	if errors.As(err, new(*StoreError)) {
		return err
	}
	if cause, ok := errors.AsType[*store.DamagedError](err); ok {
		damage := (*DamagedError)(cause)
		if err == error(cause) {
			err = damage
		} else {
			err = alsoDamaged{err, damage}
		}
	}
	return &StoreError{Path: path, Err: err}
}

// alsoDamaged is an error with several causes, one of which is damage.
type alsoDamaged struct {
	error
	damage *DamagedError
}

func (e alsoDamaged) Unwrap() []error { return []error{e.error, e.damage} }

func brokenStructure(text string) *DamagedError {
	return &DamagedError{What: "file structure", Text: text}
}

func isDamage(err error) bool { return errors.As(err, new(*DamagedError)) }
