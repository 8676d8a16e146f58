package pubsub

import (
	"bytes"
	"math/bits"
	"sync"
	"sync/atomic"
)

// loan is reusable memory for the bodies of a run. A subscription without Borrow copies each body out of it.
type loan struct {
	buf       []byte
	borrowers atomic.Int32
}

// minLoan is the size below which an allocation is as cheap as a loan.
const minLoan = 512

// loans has the idle ones by class.
var loans [4 * 32]sync.Pool

// loanClass rounds n up by at most a quarter, since the unused part counts against the queues.
func loanClass(n int) (class, size int) {
	shift := bits.Len(uint(n-1)) - 3
	quarters := (n-1)>>shift + 1 // 5 to 8
	return 4*shift + quarters - 5, quarters << shift
}

// copyFor moves the bodies out of the connection's memory. Each of subs must call finish.
func (r *run) copyFor(subs []*Subscription) {
	switch {
	case len(subs) == 0 || len(r.Bodies) == 0:
		r.Bodies = nil
	case !r.suitsLoan(subs):
		r.Bodies = bytes.Clone(r.Bodies)
	default:
		class, size := loanClass(len(r.Bodies))
		if r.loan, _ = loans[class].Get().(*loan); r.loan == nil {
			r.loan = &loan{buf: make([]byte, 0, size)}
		}
		r.loan.borrowers.Store(int32(len(subs)))
		r.Bodies = append(r.loan.buf, r.Bodies...)
	}
}

// suitsLoan reports whether a loan is cheaper than one copy that all of subs may keep. That includes a single
// owner of several large bodies, which then allocates while the connection reads the next batch.
func (r *run) suitsLoan(subs []*Subscription) bool {
	owners := 0
	for _, s := range subs {
		if !s.borrows {
			owners++
		}
	}
	return owners == 0 && len(r.Bodies) >= minLoan || owners == 1 && r.Count > 1 && len(r.Bodies)/r.Count >= minLoan
}

// finish ends one subscription's use of r, and records its result.
func (r *run) finish(err error) {
	if r.loan != nil && r.loan.borrowers.Add(-1) == 0 {
		class, _ := loanClass(cap(r.loan.buf))
		loans[class].Put(r.loan)
	}
	r.result.finish(err)
}
