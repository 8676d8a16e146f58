package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/frame"
	"github.com/parley-mesh/parley/internal/pattern"
)

// attachment turns the frames of a session into the records of one listener.
//
// A subscription has a ref for each pattern, which is the pattern's index. Each ref numbers its own
// messages, so the Seq of a record holds both: seq*MaxPatterns + ref. The refs cannot share the slots of
// a report, so several get no reports, and their messages wait at the reader.
type attachment struct {
	session  *session
	refs     int
	patterns []string // of a subscription with several
	answers  bool     // the reader answers at any time, and keeps the messages until then
	limit    int      // of messages, if it is counted here; 0: none
	name     string   // begins the IDs that are made here

	attached, ended int  // refs
	draining        bool // at the limit
	warning         string
	messages        int
	message         api.Message // of the latest record, unless answers
}

// attach asks for a listener or a subscription.
func attach(s *session, kind string, opts api.ListenOptions) *attachment {
	a := &attachment{session: s, refs: 1, answers: opts.Answer, name: rand.Text()[:8]}
	if !opts.Answer {
		opts.Slots = 0
	}
	if kind == frame.TypeSubscribe && len(opts.Topics) > 1 {
		a.refs, a.patterns, a.limit = len(opts.Topics), opts.Topics, opts.Limit
		opts.Limit, opts.Paused = 0, false
	}
	for ref := range a.refs {
		if a.patterns != nil {
			opts.Topics = a.patterns[ref : ref+1]
		}
		s.queue(&frame.Client{Type: kind, Ref: frame.NumberRef(uint64(ref)), Listener: opts})
	}
	s.transmit()
	return a
}

// answer may be called concurrently with run.
func (a *attachment) answer(seq uint64, answer api.Answer) {
	if seq != api.SeqDrain {
		a.session.send(&frame.Client{Type: frame.TypeAnswer, Ref: frame.NumberRef(seq % MaxPatterns), Seq: seq / MaxPatterns, Answer: answer, Body: answer.Reply})
		return
	}
	for ref := range a.refs {
		a.session.send(&frame.Client{Type: frame.TypeDrain, Ref: frame.NumberRef(uint64(ref))})
	}
}

var errUnwanted = errors.New("no further records are wanted")

// run yields records until the last one, an error or the end of ctx, and closes the session.
func (a *attachment) run(ctx context.Context, yield func(api.Record) bool) error {
	s := a.session
	defer s.close(grace)
	defer context.AfterFunc(ctx, func() { _ = s.conn.SetReadDeadline(time.Now()) })()
	frames := frame.NewReader(readerFunc(func(b []byte) (int, error) {
		if !yield(api.Record{Type: api.RecordIdle}) {
			return 0, errUnwanted
		}
		return s.in.Read(b)
	}))
	var f frame.Agent
	for !a.isFull() || a.answers {
		if a.isFull() && a.attached == a.refs && !a.draining {
			a.draining = true
			a.answer(api.SeqDrain, api.Answer{}) // the agent's end follows the last answer
		}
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
	if yield(api.Record{Type: api.RecordIdle}) {
		yield(api.Record{Type: api.RecordEnd})
	}
	return nil
}

func (a *attachment) isFull() bool { return a.limit > 0 && a.messages == a.limit }

// record returns the record for f. It has no Type if there is none.
func (a *attachment) record(f *frame.Agent) (rec api.Record, err error) {
	ref, _ := f.Ref.Number()
	switch f.Type {
	case frame.TypeAttached:
		a.attached++
		if f.Warning != "" {
			a.warning = f.Warning
		}
		if a.attached == a.refs {
			rec = api.Record{Type: api.RecordAttached, Session: a.name, Agent: f.Node, Warning: a.warning, Reports: a.refs == 1}
		}
	case frame.TypeMessage:
		rec = a.messageRecord(ref, f)
	case frame.TypeCancel:
		rec = api.Record{Type: api.RecordCancel, Seq: joinSeq(ref, f.Seq), Reason: f.Reason}
	case frame.TypeLagged:
		rec = api.Record{Type: api.RecordLagged, Lost: f.Lost}
	case frame.TypeFault:
		if a.attached < a.refs || f.Ref.IsZero() {
			return rec, faultIn(f)
		}
		rec = api.Record{Type: api.RecordWarning, Warning: faultIn(f).Message} // about an answer or a report
	case frame.TypeEnd:
		if f.Error != nil {
			return rec, faultIn(f)
		}
		a.ended++
		if a.ended == a.refs {
			rec.Type = api.RecordEnd
		}
	}
	return rec, nil
}

func joinSeq(ref, seq uint64) uint64 {
	if seq == 0 {
		return 0
	}
	return seq*MaxPatterns + ref
}

func (a *attachment) messageRecord(ref uint64, f *frame.Agent) api.Record {
	seq := joinSeq(ref, f.Seq)
	earlier := a.patterns[:min(ref, uint64(len(a.patterns)))]
	if slices.ContainsFunc(earlier, func(p string) bool { return pattern.Match(p, f.Message.Topic) }) {
		if seq != 0 { // only the copy of the earlier pattern counts, and at the start or the end there may be none
			a.answer(seq, api.Answer{Verdict: api.Skipped})
		}
		return api.Record{}
	}
	if a.isFull() {
		a.answer(seq, api.Answer{Err: "the subscriber has had all messages of its --count", Verdict: api.NotStarted})
		return api.Record{}
	}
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
	return api.Record{Type: api.RecordMessage, Seq: seq, Message: m}
}
