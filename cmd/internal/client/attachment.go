package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/frame"
)

// attachment turns the frames of a session into the records of one listener or subscription.
type attachment struct {
	session *session
	answers bool   // the reader answers at any time, and keeps the messages until then
	name    string // begins the IDs that are made here

	isAttached bool
	messages   int
	message    api.Message // of the latest record, unless answers
}

// attachmentRef is the ref of the one attachment of a session.
var attachmentRef = frame.NumberRef(0)

// attach asks for a listener or a subscription.
func attach(s *session, kind string, opts api.ListenOptions) *attachment {
	if !opts.Answer {
		opts.Slots = 0
	}
	s.send(&frame.Client{Type: kind, Ref: attachmentRef, Listener: opts})
	return &attachment{session: s, answers: opts.Answer, name: rand.Text()[:8]}
}

// answer may be called concurrently with run.
func (a *attachment) answer(seq uint64, answer api.Answer) {
	kind := frame.TypeAnswer
	if seq == api.SeqDrain {
		kind = frame.TypeDrain
	}
	a.session.send(&frame.Client{Type: kind, Ref: attachmentRef, Seq: seq, Answer: answer, Body: answer.Reply})
}

var errUnwanted = errors.New("no further records are wanted")

// run yields records until the last one, an error or the end of ctx, and closes the session.
func (a *attachment) run(ctx context.Context, yield func(api.Record) bool) error {
	s := a.session
	defer s.close(grace)
	var pulse sync.WaitGroup
	defer pulse.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pulse.Go(func() { s.showLife(ctx) })
	defer context.AfterFunc(ctx, func() { _ = s.conn.SetReadDeadline(time.Now()) })()
	frames := frame.NewReader(readerFunc(func(b []byte) (int, error) {
		if !yield(api.Record{Type: api.RecordIdle}) {
			return 0, errUnwanted
		}
		return s.in.Read(b)
	}))
	var f frame.Agent
	for {
		err := frames.ReadAgent(&f)
		if errors.Is(err, errUnwanted) || ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		rec, err := a.record(&f)
		if err != nil {
			return err
		}
		if rec.Type != "" && !yield(rec) || rec.Type == api.RecordEnd {
			return nil
		}
	}
}

// record returns the record for f. It has no Type if there is none.
func (a *attachment) record(f *frame.Agent) (rec api.Record, err error) {
	switch f.Type {
	case frame.TypeAttached:
		a.isAttached = true
		rec = api.Record{Type: api.RecordAttached, Session: a.name, Agent: f.Node, Warning: f.Warning, Reports: true}
	case frame.TypeMessage:
		rec = a.messageRecord(f)
	case frame.TypeCancel:
		rec = api.Record{Type: api.RecordCancel, Seq: f.Seq, Reason: f.Reason}
	case frame.TypeLagged:
		rec = api.Record{Type: api.RecordLagged, Lost: f.Lost}
	case frame.TypeFault:
		if !a.isAttached || f.Ref.IsZero() {
			return rec, faultIn(f)
		}
		rec = api.Record{Type: api.RecordWarning, Warning: faultIn(f).Message} // about an answer or a report
	case frame.TypeEnd:
		if f.Error != nil {
			return rec, faultIn(f)
		}
		rec.Type = api.RecordEnd
	}
	return rec, nil
}

func (a *attachment) messageRecord(f *frame.Agent) api.Record {
	a.messages++
	m := &a.message
	if a.answers {
		m = new(api.Message)
		f.Message.Body = bytes.Clone(f.Message.Body)
	}
	*m = f.Message
	// A streaming subscription leaves these to its reader.
	if m.Time.IsZero() {
		m.Time = time.Now()
	}
	if m.ID == "" {
		m.ID = a.name + "-" + strconv.Itoa(a.messages)
	}
	return api.Record{Type: api.RecordMessage, Seq: f.Seq, Message: m}
}
