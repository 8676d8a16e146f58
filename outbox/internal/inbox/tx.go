package inbox

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"runtime/debug"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Tx is a transaction of a handler, an Update or a View. It is not a bbolt transaction: it buffers its writes in a
// layer, which the worker goroutine later commits together with other layers. outbox.Tx documents the methods.
type Tx struct {
	base      *view
	layers    []*layer // uncommitted writes; the last layer belongs to this transaction
	readOnly  bool
	temporary bool // the Inbox has no directory
	done      bool
	err       error // a read error or errTemporary, which fails the transaction
	begin     func() error
	result    []byte // set by SetResult, otherwise nil
}

func (tx *Tx) top() *layer { return tx.layers[len(tx.layers)-1] }

// usable begins the transaction if necessary, and reports whether it can be read.
func (tx *Tx) usable() bool {
	if begin := tx.begin; begin != nil && !tx.done && tx.err == nil {
		tx.begin = nil
		tx.err = begin()
	}
	return !tx.done && tx.err == nil
}

// A layer holds uncommitted writes by bucket and key. A nil value is a deletion. Each handler call has a separate
// layer, so an error rolls back one message rather than all that share its commit.
type layer struct {
	buckets map[string]map[string][]byte
	bytes   int
}

func newLayer() *layer { return &layer{buckets: make(map[string]map[string][]byte)} }

func (l *layer) put(bucket, key string, value []byte) {
	b := l.buckets[bucket]
	if b == nil {
		b = make(map[string][]byte)
		l.buckets[bucket] = b
	}
	b[key] = value
	l.bytes += len(bucket) + len(key) + len(value) + store.RecordOverhead
}

// merge moves the writes of top to l.
func (l *layer) merge(top *layer) {
	for bucket, pairs := range top.buckets {
		if l.buckets[bucket] != nil {
			maps.Copy(l.buckets[bucket], pairs)
		} else if len(pairs) > 0 {
			l.buckets[bucket] = pairs
			delete(top.buckets, bucket)
		}
	}
	l.bytes += top.bytes
}

// reset empties l, but keeps its memory.
func (l *layer) reset() {
	for _, pairs := range l.buckets {
		clear(pairs)
	}
	l.bytes = 0
}

func (tx *Tx) Get(bucket string, key []byte) []byte {
	if !tx.usable() {
		return nil
	}
	for _, v := range slices.Backward(tx.layers) {
		if v, found := v.buckets[bucket][string(key)]; found {
			return bytes.Clone(v)
		}
	}
	v, err := tx.base.get(bucket, key)
	tx.err = err
	return v
}

// watermarkBucket is the name by which a Tx refers to bucketWatermarks. No application bucket can have this name.
const watermarkBucket = "\x00marks"

func (tx *Tx) Put(bucket string, key, value []byte) error {
	top, err := tx.writes(bucket, key)
	if err != nil {
		return err
	}
	if size := top.bytes + len(key) + len(value); size > maxTxBytes {
		return &codec.LimitError{What: "transaction", Size: size, Limit: maxTxBytes}
	}
	top.put(bucket, string(key), append([]byte{}, value...))
	return nil
}

func (tx *Tx) Delete(bucket string, key []byte) error {
	top, err := tx.writes(bucket, key)
	if err != nil {
		return err
	}
	top.put(bucket, string(key), nil)
	return nil
}

func (tx *Tx) writes(bucket string, key []byte) (*layer, error) {
	const maxKey = 32 << 10
	switch {
	case tx.done:
		return nil, ErrTxDone
	case tx.readOnly:
		return nil, ErrReadOnly
	case bucket == "" || bucket[0] == 0:
		return nil, errors.New("a bucket name must not be empty or begin with a zero byte")
	case len(key) == 0:
		return nil, errors.New("a key cannot be empty")
	case len(key) > maxKey || len(bucket) > maxKey:
		return nil, &codec.LimitError{What: "key", Size: max(len(key), len(bucket)), Limit: maxKey}
	case tx.temporary:
		tx.err = errTemporary // the message must not be acknowledged even if its handler ignores the error
		return nil, tx.err
	case !tx.usable():
		return nil, tx.err
	}
	return tx.top(), nil
}

func (tx *Tx) Range(bucket string, prefix []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		if !tx.usable() {
			return
		}
		written := chunk{bucket: bucket, prefix: string(prefix), pairs: make(map[string][]byte)}
		for _, l := range tx.layers {
			written.overlay(l.buckets[bucket])
		}
		for limit, next := 4, written.prefix; tx.usable(); limit = min(4*limit, chunkPairs) { // most ranges are short
			c := chunk{bucket: bucket, prefix: written.prefix, first: next, pairs: make(map[string][]byte)}
			tx.err = cmp.Or(tx.err, tx.base.fill(&c, limit))
			if tx.err != nil {
				return
			}
			c.overlay(written.pairs)
			for _, k := range slices.Sorted(maps.Keys(c.pairs)) {
				if c.pairs[k] != nil && !yield([]byte(k), bytes.Clone(c.pairs[k])) {
					return
				}
			}
			next = c.next
			if next == "" {
				return
			}
		}
	}
}

func (tx *Tx) SetResult(body []byte) {
	if !tx.done {
		tx.result = append([]byte{}, body...)
	}
}

// callWithTx runs fn in a new goroutine, because fn may call runtime.Goexit.
func callWithTx(tx *Tx, fn func(*Tx) error) <-chan error {
	done := make(chan error, 1)
	go func() {
		await.GrowStack()
		runWithTx(tx, fn, func(err error) { done <- err })
	}()
	return done
}

// runWithTx calls fn. When fn returns, panics or exits its goroutine, runWithTx closes tx and passes the result to then.
func runWithTx(tx *Tx, fn func(*Tx) error, then func(error)) {
	err := errGoexit
	defer func() {
		if v := recover(); v != nil {
			err = &panicError{fmt.Sprint(v), string(debug.Stack())}
		}
		tx.done = true
		if err == nil {
			err = tx.err
		}
		then(err)
	}()
	err = fn(tx)
}

var errGoexit = errors.New("the handler exited its goroutine")

type panicError struct{ text, stack string }

func (e *panicError) Error() string { return "the handler panicked: " + e.text }

var errRollback = errors.New("rolled back")

// A deferredTx is a transaction that begins on first use. From then until it finishes, it occupies the worker
// goroutine, so transactions stay serialized while handlers run concurrently.
type deferredTx struct {
	Tx
	inbox *Inbox
	op    *op        // nil unless the transaction is in progress
	lent  *Tx        // the worker's Tx, which shares its layers with this one
	end   chan error // sends the outcome of the transaction to the worker
}

func (b *Inbox) deferredTx() *deferredTx {
	d := &deferredTx{inbox: b}
	d.begin, d.temporary = d.borrowWorker, b.temporary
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
	defer d.inbox.calls.Done() // Close already waits for the handler that uses d
	select {
	case d.lent = <-lent:
		d.op, d.base, d.layers = j, d.lent.base, d.lent.layers
		return nil
	case <-j.Done:
		return j.Err
	}
}

// submit calls the function last as the final step of the transaction, and passes the result of the commit to then; see
// op.then. If canWait is set and the transaction had not begun, the commit may be delayed to combine it with others.
func (d *deferredTx) submit(canWait bool, last func(*Tx) error, then func(error, *flush.Batch)) {
	if j := d.op; j != nil {
		d.op, j.then = nil, then
		d.end <- last(d.lent)
		return
	}
	j := &op{ctx: context.Background(), ofHandler: true, noUserCode: true, canWait: canWait, update: last, then: then}
	if d.inbox.enqueue(j) != nil {
		then(store.ErrClosed, nil)
		return
	}
	d.inbox.calls.Done() // Close already waits for the handler that uses d
}

func (d *deferredTx) commit(last func(*Tx) error) error {
	done := make(chan error, 1)
	d.submit(false, last, func(err error, _ *flush.Batch) { done <- err })
	return <-done
}

// rollback discards the writes, unless they have been submitted.
func (d *deferredTx) rollback() {
	if d.op != nil {
		d.op = nil
		d.end <- errRollback
	}
}
