package outbox

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// storage holds the records of an Outbox. Exactly one of its fields is set. Comments in this package call either one
// "the file".
type storage struct {
	store      *store.Store
	replicated *kv.Replicated // see wiring.Options.Journal
}

func (s *storage) isReplicated() bool { return s.replicated != nil }

func (s *storage) view(fn func(kv.Tx) error) error {
	if s.isReplicated() {
		return s.replicated.View(fn)
	}
	return s.store.View(func(tx *bbolt.Tx) error { return fn(kv.FileTx(tx)) })
}

// update runs fn in a write transaction. committed reports whether its changes are visible to readers, which can be
// true even after an error.
func (s *storage) update(fn func(kv.Tx) error) (committed bool, err error) {
	if s.isReplicated() {
		err := s.replicated.Update(fn)
		return err == nil, err
	}
	return s.store.Update(func(tx *bbolt.Tx) error { return fn(kv.FileTx(tx)) })
}

// isDeposed reports whether a transaction failed because this node has lost the leadership. That is routine, so it is
// neither logged nor counted as a failure.
func (s *storage) isDeposed(err error) bool { return s.isReplicated() && errors.Is(err, ErrClosed) }

// condition reports nothing for a replicated outbox, because the journal's owner reports the state of its disk.
func (s *storage) condition() (disabled, remedy, writeError string) {
	if s.isReplicated() {
		return "", "", ""
	}
	return s.store.Condition()
}

func (s *storage) recheckDue() <-chan time.Time {
	if s.isReplicated() {
		return nil
	}
	return s.store.RecheckDue()
}

func (s *storage) export() (contents *memkv.Map, err error) {
	if s.isReplicated() {
		return nil, errors.New("outbox: export: the outbox is already replicated")
	}
	err = s.store.View(func(tx *bbolt.Tx) error {
		contents = kv.Export(tx)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("outbox: export: %w", err)
	}
	return contents, nil
}

func (o *Outbox) openStorage(dir string) error {
	if journal := o.cfg.wired().Journal; journal != nil {
		return o.openJournal(journal)
	}

	err := o.openFile(dir)
	if err == nil {
		return nil
	}
	if o.store != nil {
		_ = o.store.Close()
	}
	o.store = nil
	if o.cfg.wired().MayDisableStore {
		o.store = disabledStore(dir, fileName, err, withoutOutbox, o.log)
	}
	if o.store == nil {
		return err
	}
	o.clock, _ = startClock(nil, time.Since)
	return nil
}

// closeStorage is called after the committing goroutine has exited.
func (o *Outbox) closeStorage() error {
	if o.isReplicated() {
		o.replicated.Close() // no final commit, which could block until the journal notices that it has no majority
		return nil
	}
	// This commit also saves the clock. If it fails, the next Open uses the value from the previous commit.
	err := o.commitOnce([]*op{{apply: (*change).forgetUnanswered}, {apply: (*change).unassignAllUnsent}}, false)
	if isDisabled(err) {
		store.LogWriteError(o.log.Error, o.quiet, err)
	} else if o.tombstones > 0 || o.pending == 0 && o.oversized() {
		o.reclaimOnClose()
	}
	if isDisabled(err) || errors.Is(err, ErrDiskFull) {
		err = nil
	}
	return errors.Join(err, o.store.Close())
}
