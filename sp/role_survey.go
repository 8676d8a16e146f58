package sp

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Surveyor sends a question to all its peers and collects their answers (SP SURVEYOR). Because it knows which
// respondents to expect, a survey finishes as soon as all have answered, and reports those that did not.
type Surveyor struct {
	*Socket

	lastID  atomic.Uint32
	surveys sync.Map
}

// ErrNoAnswer means that a respondent was sent the question but had not answered when the survey finished.
var ErrNoAnswer = errors.New("no answer")

// NewSurveyor returns a Surveyor with no connections. It fails if cfg is invalid.
//
// Config.QueueBytes limits the questions queued for each peer, and the unread answers of each survey. At that
// limit, the Surveyor stops reading from its peers.
func NewSurveyor(cfg Config) (*Surveyor, error) {
	v := &Surveyor{}
	v.lastID.Store(rand.Uint32())
	s, err := newSocket(role{
		info: wire.Surveyor, maxHeader: wire.WordSize,
		read:         eachFrame(v.read),
		beforeRetire: v.awaitAnswers,
		onShutdown:   func() { v.each(func(sv *Survey) { sv.end(ErrClosed) }) },
	}, cfg)
	if err != nil {
		return nil, err
	}
	v.Socket = s
	return v, nil
}

// Survey sends a copy of question to the current respondents: providers of followed names, dialed addresses
// and accepted connections. A respondent that is not connected receives the question when it connects. A
// question that was completely written is never resent.
//
// The survey finishes when every respondent has answered, lost its connection or stopped being a provider. It
// also finishes when ctx is done, or when the Survey or the Surveyor is closed.
//
// Errors: ErrTooLarge, ErrClosed, or the context's cause if ctx is done before the directory has listed the
// providers.
func (v *Surveyor) Survey(ctx context.Context, question []byte) (*Survey, error) {
	sv, err := v.survey(ctx, question)
	return sv, v.wrapCall("survey of", err)
}

func (v *Surveyor) survey(ctx context.Context, question []byte) (*Survey, error) {
	if len(question) > v.cfg.MaxMessage {
		v.stats.tooLarge.Add(1)
		return nil, &LimitError{Size: uint64(len(question)), Limit: v.cfg.MaxMessage}
	}
	if err := v.awaitDirectories(ctx); err != nil {
		return nil, err
	}
	sv := &Survey{v: v, id: v.lastID.Add(1) | wire.IDBit<<24, began: time.Now(), question: bytes.Clone(question)}
	sv.ctx, sv.cancel = context.WithCancelCause(ctx)
	sv.listRespondents(v.Socket)
	v.surveys.Store(sv.id, sv)
	if changed := sv.review(); !v.goUnlessDraining(func() { sv.follow(changed) }) {
		sv.end(ErrClosed)
	}
	return sv, nil
}

func (sv *Survey) listRespondents(s *Socket) {
	for _, p := range s.overdueNodes() {
		sv.missing = append(sv.missing, Missing{Node: p.Node, Err: notSent(p.Err)})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for d := range s.dialings {
		if d.addr == (address{}) {
			sv.missing = append(sv.missing, Missing{Node: d.node, URL: d.url, Err: notSent(d.err)})
			continue
		}
		sv.asked = append(sv.asked, &expectedRespondent{d: d, node: d.node, url: d.url})
	}
	for _, l := range s.snapshot() {
		if l.from == nil && l.ctx.Err() == nil {
			sv.asked = append(sv.asked, &expectedRespondent{conn: l, url: l.remote.String()})
		}
	}
}

func (v *Surveyor) each(do func(*Survey)) {
	for _, sv := range v.surveys.Range {
		do(sv.(*Survey))
	}
}

func (v *Surveyor) read(l *link, frame []byte, _ bool) error {
	header, body, err := wire.SplitRequest(frame)
	if len(header) != wire.WordSize {
		return cmp.Or(err, fmt.Errorf("%w: an answer with hops in its header", ErrMalformed))
	}
	if sv, ok := v.surveys.Load(binary.BigEndian.Uint32(header)); !ok || !sv.(*Survey).answer(l, body) {
		v.stats.lateReplies.Add(1)
	}
	return nil
}

func (v *Surveyor) awaitAnswers(ctx context.Context, l *link) {
	v.each(func(sv *Survey) {
		sv.mu.Lock()
		defer sv.mu.Unlock()
		sv.changed.Await(&sv.mu, ctx.Done(), nil, func() bool { return sv.askedOverLocked(l) < 0 })
	})
}

// Respondent answers surveys (SP RESPONDENT).
type Respondent struct{ *Socket }

// NewRespondent returns a Respondent with no connections. It fails if cfg is invalid.
//
// handle and the limits work as in [NewReplier]. If handle returns nil or panics, no answer is sent and the
// surveyor keeps waiting.
func NewRespondent(handle func(context.Context, Inbound) []byte, cfg Config) (*Respondent, error) {
	s, err := newSocket(answering(wire.Respondent, handle), cfg)
	if err != nil {
		return nil, err
	}
	return &Respondent{s}, nil
}

// Survey is a question sent to many respondents, together with their answers. It is safe for concurrent use.
type Survey struct {
	v        *Surveyor
	id       uint32
	question []byte
	began    time.Time
	ctx      context.Context // canceled when the survey finishes
	cancel   context.CancelCauseFunc

	mu      sync.Mutex
	asked   []*expectedRespondent // respondents that have not answered; empty once the survey has finished
	answers []Answer              // answers that the caller has not read yet
	bytes   int                   // size of answers, plus messageCost for each
	missing []Missing
	changed await.Notifier
}

type expectedRespondent struct {
	d         *dialing // nil for an accepted connection
	conn      *link    // set only for an accepted connection
	node, url string

	// Survey.mu guards these fields.
	l  *link  // the connection on which the question was queued, or nil
	at uint64 // the offset of the question's end in that connection's stream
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

// review sends the question to the respondents that have become reachable, and gives up on those that can no longer
// answer. It returns a channel that is closed when another review is needed.
func (sv *Survey) review() (changed <-chan struct{}) {
	changed = sv.v.changed.Next()
	sv.giveUp(sv.askLocked)
	return changed
}

// askLocked queues the question for a respondent, unless it is already queued or no connection can accept it. An error
// means that the respondent will never answer. The caller holds mu.
func (sv *Survey) askLocked(a *expectedRespondent) error {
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
		gone = l.pipe.closeCause()
	}
	if a.l != nil && a.l.out.IsWritten(a.at) {
		return fmt.Errorf("%w: %w", ErrConnectionLost, cmp.Or(gone, a.l.pipe.closeCause()))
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

func (sv *Survey) answer(l *link, body []byte) bool {
	a := Answer{Body: append([]byte{}, body...), Remote: l.remote, Peer: l.pipe.peer.name, After: time.Since(sv.began)}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	// If the connection has closed, accept its last answer even beyond the limit.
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

// askedOverLocked returns the index of the respondent whose answer is expected on l, or -1. The caller holds mu.
func (sv *Survey) askedOverLocked(l *link) int {
	return slices.IndexFunc(sv.asked, func(a *expectedRespondent) bool { return a.l == l })
}

// giveUp moves to sv.missing each expected respondent for which the callback returns an error. The callback runs with
// mu held.
func (sv *Survey) giveUp(why func(*expectedRespondent) error) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.expectLocked(slices.DeleteFunc(sv.asked, func(a *expectedRespondent) bool {
		err := why(a)
		if err != nil {
			sv.missing = append(sv.missing, Missing{Node: a.node, URL: a.url, Err: err})
		}
		return err != nil
	}))
}

// expectLocked sets the remaining respondents, and finishes the survey if there are none. The caller holds mu.
func (sv *Survey) expectLocked(rest []*expectedRespondent) {
	if sv.asked = rest; len(rest) == 0 {
		sv.cancel(ErrClosed)
		sv.v.surveys.Delete(sv.id)
	}
	sv.changed.Notify()
}

func (sv *Survey) end(cause error) {
	sv.cancel(cause)
	cause = await.Cause(sv.ctx)
	sv.giveUp(func(a *expectedRespondent) error {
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
