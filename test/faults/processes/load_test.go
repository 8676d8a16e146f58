//go:build integration && unix

package processes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/parley-mesh/parley/test/tools/history"
	"github.com/parley-mesh/parley/unicast"
)

// send starts one sender per peer and kind of call. They run until the worker stops.
func (w *worker) send() {
	if w.cfg.Soak > 0 {
		w.soak()
		return
	}
	for _, to := range w.cfg.Peers {
		for _, kind := range []history.Kind{history.Send, history.Request, history.Push} {
			if kind == history.Push && w.cfg.Flood != "" {
				continue
			}
			s := w.log.Sender(history.SenderConfig{
				Name: fmt.Sprintf("%s of %s to %s", kind, w.cfg.process(), to), From: w.cfg.Name, To: to, Kind: kind,
			})
			w.calls.Go(func() { w.call(s) })
		}
		stream := w.log.Sender(history.SenderConfig{
			Name: fmt.Sprintf("stream of %s to %s", w.cfg.process(), to), From: w.cfg.Name, To: to, Kind: history.Stream, Sequence: history.NoGaps,
		})
		w.calls.Go(func() { w.stream(stream) })
		s := w.log.Sender(history.SenderConfig{
			Name: fmt.Sprintf("idempotent send of %s to %s", w.cfg.process(), to), From: w.cfg.Name, To: to, Kind: history.Send, Repeats: true,
		})
		w.calls.Go(func() { w.call(s, unicast.Idempotent) })
	}
}

// call waits until the receiver is known and then sends messages sequentially until the worker stops.
func (w *worker) call(s *history.Sender, options ...unicast.CallOption) {
	cfg := s.Config()
	_ = w.node.Cluster.WaitForNode(w.ctx, cfg.To, unicast.ServiceRep)
	var again *history.Message
	reached := int64(0)
	for attempt := uint32(1); w.ctx.Err() == nil; attempt++ {
		m := again
		if m != nil {
			m = s.Again(m, attempt)
		} else {
			m = s.Next(attempt, w.size())
		}
		again = nil
		mark, begun := w.mark.Load(), time.Now()
		ret := w.callOnce(cfg, m, options)
		if cfg.To != w.cfg.Flood {
			w.took.Load().Add(time.Since(begun))
		}
		s.Return(m, ret)
		if ret.Outcome == history.Refused {
			again = m
		}
		if ret.Outcome == history.OK && mark > reached {
			reached = mark
			w.printLine("reached %d %s", mark, cfg.To)
		}
		w.pause(w.cfg.Pace/2 + upTo(w.random, w.cfg.Pace))
	}
}

// maxStreamMessages is the most messages that one stream carries.
const maxStreamMessages = 100

// streamTimeout limits each step of a stream, which may take longer than a call.
func (w *worker) streamTimeout() time.Duration { return max(w.cfg.Timeout, 10*time.Second) }

// stream sends on a sequence of streams until the worker stops.
func (w *worker) stream(s *history.Sender) {
	to := s.Config().To
	_ = w.node.Cluster.WaitForNode(w.ctx, to, unicast.ServiceRep)
	for path := uint32(1); w.ctx.Err() == nil; path++ {
		ctx, cancel := context.WithTimeout(context.Background(), w.cfg.Timeout)
		st, err := w.node.Mail.Stream(ctx, to, "faults")
		cancel()
		if err == nil {
			w.sendOnStream(s, st, path)
			_ = st.Close()
		}
		w.pause(w.cfg.Pace)
	}
}

// sendOnStream sends on one stream and, once the handler has finished, records the messages as handled.
func (w *worker) sendOnStream(s *history.Sender, st *unicast.Stream, path uint32) {
	var accepted []*history.Message
	for range 1 + w.random.IntN(maxStreamMessages) {
		m := s.Next(path, w.size())
		ctx, cancel := context.WithTimeout(context.Background(), w.streamTimeout())
		err := st.Send(ctx, m.Append(nil))
		cancel()
		if err != nil {
			s.Return(m, history.Return{Outcome: history.Unknown, Err: err})
			return
		}
		s.Return(m, history.Return{Outcome: history.Accepted})
		accepted = append(accepted, m)
		w.pause(w.cfg.Pace / 8)
		if w.ctx.Err() != nil {
			break
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), w.streamTimeout())
	defer cancel()
	if st.CloseWrite(ctx) != nil {
		return // it is unknown which messages arrived
	}
	if _, err := st.Recv(ctx); !errors.Is(err, io.EOF) {
		return // the messages arrived, but it is unknown which were handled
	}
	for _, m := range accepted {
		s.Returned(m.Seq, history.OK)
	}
}

// flood starts two senders that push continuously until the worker stops.
func (w *worker) flood() {
	for i := range 2 {
		s := w.log.Sender(history.SenderConfig{
			Name: fmt.Sprintf("flood %d of %s", i, w.cfg.process()), From: w.cfg.Name, To: w.cfg.Flood, Kind: history.Push, Sequence: history.Increasing,
		})
		w.calls.Go(func() {
			for w.ctx.Err() == nil {
				m := s.Next(0, 8<<10)
				s.Return(m, w.callOnce(s.Config(), m, nil))
			}
		})
	}
}

// soakers is the number of senders per peer in a soak test.
const soakers = 8

// soak starts senders that follow a fixed schedule, regardless of how long their calls take.
func (w *worker) soak() {
	for _, to := range w.cfg.Peers {
		for i := range soakers {
			s := w.log.Sender(history.SenderConfig{
				Name: fmt.Sprintf("sender %d of %s to %s", i, w.cfg.process(), to), From: w.cfg.Name, To: to, Kind: history.Send,
			})
			w.calls.Go(func() {
				reached := int64(0)
				for due := time.Now().Add(upTo(w.random, w.cfg.Soak)); w.ctx.Err() == nil; due = due.Add(w.cfg.Soak) {
					w.pause(time.Until(due))
					m := s.Next(0, 1<<10)
					mark, begun := w.mark.Load(), time.Now()
					ret := w.callOnce(s.Config(), m, nil)
					w.took.Load().Add(time.Since(begun))
					s.Return(m, ret)
					if ret.Outcome == history.OK && mark > reached {
						reached = mark
						w.printLine("reached %d %s", mark, to)
					}
				}
			})
		}
	}
}

func (w *worker) callOnce(cfg history.SenderConfig, m *history.Message, options []unicast.CallOption) (ret history.Return) {
	due := time.Now().Add(w.cfg.Timeout)
	ctx, cancel := context.WithDeadline(context.Background(), due)
	defer cancel()
	body := m.Append(nil)
	ret.Outcome = history.OK
	switch cfg.Kind {
	case history.Push:
		ret.Outcome = history.Accepted
		ret.Err = w.node.Mail.Push(ctx, cfg.To, "faults", body)
	case history.Send:
		ret.Err = w.node.Mail.Send(ctx, cfg.To, "faults", body, options...)
	case history.Request:
		ret.Reply, ret.Err = w.node.Mail.Request(ctx, cfg.To, "faults", body, options...)
	}
	if time.Now().After(due) {
		ret.Ended = due
	}
	if ret.Err == nil {
		return ret
	}
	ret.Outcome = history.Unknown
	e, ok := errors.AsType[*unicast.Error](ret.Err)
	switch {
	case !ok:
		w.log.Wrong("unclassified error: %v", ret.Err)
	case e.Outcome == unicast.NotDelivered:
		ret.Outcome = history.Refused
	case e.Outcome == unicast.HandlerFailed:
		ret.Outcome = history.Failed
		if !fails(m) {
			w.log.Wrong("the handler did not fail: %v", ret.Err)
		}
	}
	return ret
}
