package inbox

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

var errRollback = errors.New("rolled back")

// deferredTx is a transaction that begins at its first use. From then until its end it
// occupies the Inbox's worker, so transactions stay serial while handlers run concurrently.
type deferredTx struct {
	Tx
	inbox *Inbox
	op    *op        // nil: not begun, or ended
	lent  *Tx        // the worker's, with the same layers
	end   chan error // takes the result of the transaction to the worker
}

func (b *Inbox) deferredTx() *deferredTx {
	d := &deferredTx{inbox: b}
	d.begin = d.borrowWorker
	return d
}

func (d *deferredTx) borrowWorker() error {
	lent := make(chan *Tx)
	d.end = make(chan error)
	j := &op{ctx: context.Background(), ofHandler: true, update: func(tx *Tx) error {
		lent <- tx
		return <-d.end
	}}
	if d.inbox.enqueue(j) != nil {
		return store.ErrClosed
	}
	defer d.inbox.calls.Done() // the owner of d is counted itself
	select {
	case d.lent = <-lent:
		d.op, d.base, d.layers = j, d.lent.base, d.lent.layers
		return nil
	case <-j.Done:
		return j.Err
	}
}

// submit adds the writes of last, and returns the op that ends with their commit. With canWait, that commit
// may wait for company if it has not begun.
func (d *deferredTx) submit(canWait bool, last func(*Tx) error) (*op, error) {
	if j := d.op; j != nil {
		d.op = nil
		d.end <- last(d.lent)
		return j, nil
	}
	j := &op{ctx: context.Background(), ofHandler: true, noUserCode: true, canWait: canWait, update: last}
	if d.inbox.enqueue(j) != nil {
		return nil, store.ErrClosed
	}
	d.inbox.calls.Done() // the owner of d is counted itself
	return j, nil
}

// commit is submit that waits for the disk.
func (d *deferredTx) commit(last func(*Tx) error) error {
	j, err := d.submit(false, last)
	if err != nil {
		return err
	}
	<-j.Done
	return j.Err
}

// rollback discards the writes, unless they are committed.
func (d *deferredTx) rollback() {
	if d.op != nil {
		d.op = nil
		d.end <- errRollback
	}
}
