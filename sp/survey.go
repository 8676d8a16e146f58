package sp

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"iter"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
)

// Survey is a question sent to many respondents, together with their answers. It is safe for concurrent use.
type Survey struct {
	v        *Surveyor
	id       uint32
	question []byte
	began    time.Time
	ctx      context.Context // ends with the survey
	cancel   context.CancelCauseFunc

	mu      sync.Mutex
	asked   []*asked // respondents that have not answered; none: the survey is over
	answers []Answer // not yet taken
	bytes   int      // of them
	missing []Missing
	changed await.Notifier
}

// asked is an expected respondent.
type asked struct {
	d         *dialing // nil: the connection came to a listener
	conn      *link    // that one; else nil
	node, url string

	// Under the survey's mu.
	l  *link  // whose writer has the question; nil: it is still to be asked
	at uint64 // where the question ends in that stream
}

// Answer is one respondent's answer.
type Answer struct {
	Body   []byte        // belongs to the caller
	Node   string        // the provider of a followed name, or ""
	URL    string        // the dialed address, or the remote address of an accepted connection
	Remote net.Addr      // the peer's address
	Peer   string        // the peer's authenticated name, or ""
	After  time.Duration // time since the survey began
}

// Missing is a respondent that did not answer.
type Missing struct {
	Node string // the provider of a followed name, or ""
	URL  string // the dialed address, or the remote address of an accepted connection
	// Err matches one of:
	//
	//   - ErrNoAnswer: the respondent did not answer in time.
	//   - ErrConnectionLost: the connection ended after the question was written.
	//   - ErrNotSent: the respondent was not asked. The cause is the last dial error, or the
	//     directory's reason.
	Err error
}

// Answers returns an iterator that yields answers as they arrive, until the survey finishes. Each answer is
// yielded only once, even across several loops. Breaking out of a loop does not finish the survey; call Close
// for that.
func (sv *Survey) Answers() iter.Seq[Answer] {
	return func(yield func(Answer) bool) {
		for a, ok := sv.take(); ok && yield(a); {
			a, ok = sv.take()
		}
	}
}

// take waits for the next answer. It returns false when there will be none.
func (sv *Survey) take() (a Answer, ok bool) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.changed.Await(&sv.mu, nil, nil, func() bool { return len(sv.asked) == 0 || len(sv.answers) > 0 })
	if len(sv.answers) == 0 {
		return a, false
	}
	a, sv.answers[0] = sv.answers[0], Answer{}
	sv.answers = sv.answers[1:]
	sv.bytes -= len(a.Body) + messageCost
	sv.changed.Notify()
	return a, true
}

// Missing returns the respondents that will not answer, with the reasons. The list is complete once the survey
// has finished.
func (sv *Survey) Missing() []Missing {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return append([]Missing(nil), sv.missing...)
}

// Close finishes the survey. Answers that were already received remain available, and the remaining
// respondents are reported by Missing. Close always returns nil and may be called more than once.
func (sv *Survey) Close() error {
	sv.end(ErrClosed)
	return nil
}

// follow reviews the survey whenever the socket's connections change, until it ends.
func (sv *Survey) follow(changed <-chan struct{}) {
	for {
		select {
		case <-changed:
			changed = sv.review()
		case <-sv.ctx.Done():
			sv.end(nil)
			return
		}
	}
}

// review asks the respondents that can be asked, and gives up those that cannot answer any more.
// It returns a channel that is closed when that is due again.
func (sv *Survey) review() (changed <-chan struct{}) {
	changed = sv.v.changed.Next()
	sv.giveUp(sv.askLocked)
	return changed
}

// askLocked queues the question for a, unless a connection has it or none accepts it now. An error means
// that a will not answer. The caller holds mu.
func (sv *Survey) askLocked(a *asked) error {
	if a.l != nil && !await.IsClosed(a.l.done) || sv.ctx.Err() != nil {
		return nil
	}
	l, gone := a.conn, error(nil)
	switch {
	case a.d != nil && a.d.ctx.Err() != nil:
		gone = a.d.retireCause()
	case a.d != nil:
		l, _ = a.d.current()
	case await.IsClosed(l.done):
		gone = l.pipe.endedBy()
	}
	if a.l != nil && a.l.out.IsWritten(a.at) {
		return fmt.Errorf("%w: %w", ErrConnectionLost, cmp.Or(gone, a.l.pipe.endedBy()))
	}
	if a.l = nil; gone != nil {
		return notSent(gone)
	}
	if l != nil && !l.retired.Load() {
		if a.at, _ = l.out.OfferAt(stream.Background, binary.BigEndian.AppendUint32(nil, sv.id), sv.question); a.at != 0 {
			a.l = l
		}
	}
	return nil
}

// answer queues the answer that came over l. It returns false for a late one.
func (sv *Survey) answer(l *link, body []byte) bool {
	a := Answer{Body: append([]byte{}, body...), Remote: l.remote, Peer: l.pipe.peer.name, After: time.Since(sv.began)}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	// The last answer of an ended connection may exceed the limit.
	if !sv.changed.Await(&sv.mu, l.ctx.Done(), sv.ctx.Done(), func() bool {
		return sv.bytes == 0 || sv.bytes+len(body)+messageCost <= sv.v.cfg.QueueBytes
	}) && sv.ctx.Err() != nil {
		return false
	}
	i := sv.askedOverLocked(l)
	if i >= 0 {
		a.Node, a.URL = sv.asked[i].node, sv.asked[i].url
		sv.answers = append(sv.answers, a)
		sv.bytes += len(body) + messageCost
		sv.expectLocked(slices.Delete(sv.asked, i, i+1))
	}
	return i >= 0
}

// askedOverLocked returns the index of the respondent whose answer is due over l, or -1. The caller holds mu.
func (sv *Survey) askedOverLocked(l *link) int {
	return slices.IndexFunc(sv.asked, func(a *asked) bool { return a.l == l })
}

// giveUp marks the respondents as missing for which why, called under mu, has an error.
func (sv *Survey) giveUp(why func(*asked) error) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.expectLocked(slices.DeleteFunc(sv.asked, func(a *asked) bool {
		err := why(a)
		if err != nil {
			sv.missing = append(sv.missing, Missing{Node: a.node, URL: a.url, Err: err})
		}
		return err != nil
	}))
}

// expectLocked sets the remaining respondents, and ends the survey when there are none. The caller holds mu.
func (sv *Survey) expectLocked(rest []*asked) {
	if sv.asked = rest; len(rest) == 0 {
		sv.cancel(ErrClosed)
		sv.v.surveys.Delete(sv.id)
	}
	sv.changed.Notify()
}

// end ends the survey, because of ctx or cause, whichever came first.
func (sv *Survey) end(cause error) {
	sv.cancel(cause)
	cause = await.Cause(sv.ctx)
	sv.giveUp(func(a *asked) error {
		if a.l != nil {
			return fmt.Errorf("%w: %w", ErrNoAnswer, cause)
		}
		if a.d != nil {
			if _, err := a.d.current(); err != nil {
				return notSent(fmt.Errorf("%w (%w)", cause, err))
			}
		}
		return notSent(cause)
	})
}
