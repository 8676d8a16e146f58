package sp

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Surveyor asks all its peers at once (SP SURVEYOR). It knows the expected respondents, so a
// survey ends as soon as it is complete and names the missing ones.
type Surveyor struct {
	*Socket

	lastID  atomic.Uint32
	surveys sync.Map // the running *Survey by id
}

// ErrNoAnswer says that a respondent was asked and had not answered when the survey
// ended.
var ErrNoAnswer = errors.New("no answer")

// NewSurveyor returns a surveyor without connections. It fails for an invalid Config.
//
// Config.QueueBytes bounds the questions queued for one peer, and the unread answers of one
// survey. Beyond it the peers are not read.
func NewSurveyor(cfg Config) (*Surveyor, error) {
	v := &Surveyor{}
	v.lastID.Store(rand.Uint32())
	s, err := newSocket(role{
		info: wire.Surveyor, headerRoom: wire.WordSize,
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

// Survey sends a copy of question to the present respondents: providers of followed names,
// dialed addresses and accepted connections. A respondent without a connection is asked when it
// connects. A wholly written question is never repeated.
//
// The survey ends when each respondent has answered, lost its connection or stopped being a
// provider. It also ends with ctx, with Close and with the Surveyor.
//
// Errors: ErrTooLarge, ErrClosed, ctx's cause if it ends before the directory has listed the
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

// listRespondents fills in the respondents of a new survey.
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
		sv.asked = append(sv.asked, &asked{d: d, node: d.node, url: d.url})
	}
	for _, l := range s.snapshot() {
		if l.from == nil && l.ctx.Err() == nil {
			sv.asked = append(sv.asked, &asked{conn: l, url: l.remote.String()})
		}
	}
}

// each calls do with each survey that is under way.
func (v *Surveyor) each(do func(*Survey)) {
	for _, sv := range v.surveys.Range {
		do(sv.(*Survey))
	}
}

// read passes an answer to its survey.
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

// awaitAnswers waits until no survey expects an answer over l.
func (v *Surveyor) awaitAnswers(ctx context.Context, l *link) {
	v.each(func(sv *Survey) {
		sv.mu.Lock()
		defer sv.mu.Unlock()
		sv.changed.Await(&sv.mu, ctx.Done(), nil, func() bool { return sv.askedOverLocked(l) < 0 })
	})
}
