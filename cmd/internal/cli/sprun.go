package cli

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/spcat"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
)

const (
	noticeTime = time.Second // until a user is told that there is no peer
	hurryTime  = time.Second // to end in good order after an interrupt
)

// run makes the socket, does what the verb does, and ends the socket in good order.
func (s *spSession) run(ctx context.Context, node sp.Node) error {
	if err := s.verb.open(s); err != nil {
		return usage("%v", err)
	}
	defer s.sock.Close()
	for _, a := range s.addresses {
		if !a.listen && s.joins(a.name) {
			continue // by its --listen
		}
		bound, err := s.attach(a, node)
		if err != nil {
			return s.attachFault(a, err)
		}
		switch {
		case a.listen && a.url == "":
			s.tell("offering %s at %s", a.name, bound)
		case a.listen:
			s.tell("listening at %s", bound)
		}
	}
	switch {
	case s.ask != nil:
		return s.runAsk(ctx)
	case s.send != nil && s.receive != nil:
		return s.runTalk(ctx)
	case s.send != nil:
		return s.runSend(ctx)
	}
	return s.runReceive(ctx)
}

// attach has the socket listen on a or connect to it, and returns the address as bound.
func (s *spSession) attach(a spAddress, node sp.Node) (bound string, err error) {
	if a.listen && s.joins(a.name) {
		return s.joinName(node, a.name)
	}
	return a.attach(s.sock, node)
}

// joins reports whether a name is both offered and followed by a role that has a way to
// do so, without a connection to itself.
func (s *spSession) joins(name string) bool {
	if s.joinName == nil || name == "" {
		return false
	}
	offered, followed := false, false
	for _, a := range s.addresses {
		if a.url == "" && a.node == "" && a.name == name {
			offered, followed = offered || a.listen, followed || !a.listen
		}
	}
	return offered && followed
}

// await waits for the peers that are wanted before the first message, then for --delay.
func (s *spSession) await(ctx context.Context) error {
	n := s.Int("peers")
	patient, cancel := context.WithCancel(ctx)
	if s.times.Send > 0 {
		patient, cancel = context.WithTimeout(ctx, s.times.Send)
	}
	defer cancel()
	notice := time.AfterFunc(noticeTime, func() { s.tell("waiting for %s%s", counted(n, "peer"), s.obstacle(n)) })
	err := s.sock.WaitConnected(patient, n)
	notice.Stop()
	switch {
	case err == nil:
	case ctx.Err() == nil && patient.Err() != nil:
		return api.NewFault(api.CodeTimeout, api.NotDelivered, sprintf("nothing was sent (%s): %s did not come within %v%s; start the other side, or give --send-timeout more time",
			api.NotDelivered, counted(n, "peer"), s.times.Send, s.obstacle(n)), err)
	default:
		return api.NewFault(api.CodeCanceled, api.NotDelivered, sprintf("interrupted while waiting for %s%s; nothing was sent (%s)",
			counted(n, "peer"), s.obstacle(n), api.NotDelivered), err)
	}
	if s.Bool("verbose") {
		for _, p := range s.sock.Peers() {
			if p.Connected {
				s.say("connected to %s", peerName(p))
			}
		}
	}
	if s.delay > 0 {
		timer := time.NewTimer(s.delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func peerName(p sp.PeerInfo) string {
	switch {
	case p.Node != "" && p.URL == "":
		return p.Node
	case p.Node != "":
		return p.Node + " at " + p.URL
	case p.URL != "":
		return p.URL
	}
	return p.Remote.String()
}

// obstacle says why there are not n peers, for the end of a sentence.
func (s *spSession) obstacle(n int) string {
	var parts []string
	connected := 0
	for _, p := range s.sock.Peers() {
		switch {
		case p.Connected:
			connected++
		case p.Err != nil:
			parts = append(parts, peerName(p)+": "+reasonOf(p.Err))
		case p.URL != "":
			parts = append(parts, peerName(p)+": connecting")
		}
	}
	if n > 1 {
		parts = append(parts, sprintf("%d connected", connected))
	}
	if len(parts) == 0 && connected == 0 {
		for _, a := range s.addresses {
			switch {
			case !a.listen && a.url == "":
				parts = append(parts, "nobody offers "+a.String()+" to this role")
			case a.listen:
				parts = append(parts, "no peer has connected to "+a.String())
			}
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return " (" + display.Line(strings.Join(parts, "; ")) + ")"
}

// reasonOf is what the innermost layer says.
func reasonOf(err error) string {
	if r, ok := errors.AsType[interface {
		error
		Reason() string
	}](err); ok {
		return r.Reason()
	}
	return err.Error()
}

func (s *spSession) runSend(ctx context.Context) error {
	in := s.input(ctx)
	if in == nil {
		return usage("%v", errNothing)
	}
	if err := s.await(ctx); err != nil {
		return err
	}
	sent, err := spcat.Send(ctx, in, s.send, s.times)
	return s.finish(ctx, in, sent, err)
}

// finish ends a socket that has sent. What was taken by the socket is to reach the peers
// also when there was trouble with what came after it.
func (s *spSession) finish(ctx context.Context, in spcat.Input, sent spcat.Sent, err error) error {
	interrupted := ctx.Err() != nil
	var (
		ending context.Context
		cancel context.CancelFunc
	)
	switch {
	case interrupted:
		ending, cancel = context.WithTimeout(context.WithoutCancel(ctx), hurryTime)
	case s.times.Send > 0:
		ending, cancel = context.WithTimeout(ctx, s.times.Send)
	default:
		ending, cancel = context.WithCancel(ctx)
	}
	defer cancel()
	before := s.sock.Stats()
	drained := s.shutdown(ending)
	what := sprintf("%s, %s", counted(sent.Messages, "message"), counted(int(sent.Bytes), "byte"))
	switch {
	case drained != nil:
		return s.undelivered(what, drained, err)
	case interrupted && in.Unfinished():
		return api.NewFault(api.CodeCanceled, "", "interrupted after "+what+"; the rest was not sent", context.Cause(ctx))
	case err != nil && !interrupted:
		if sent.Messages > 0 {
			s.tell("sent %s, before it failed", what)
		}
		return err
	}
	s.tell("sent %s%s", what, s.fate(before, s.sock.Stats()))
	return nil
}

// fate is what is known, and what is not, of messages that were sent. before is from when
// the connections were about to end.
func (s *spSession) fate(before, after sp.Stats) string {
	var parts []string
	connections := int(before.Dialed + before.Accepted)
	switch {
	case s.verb.name == "push":
		parts = append(parts, "; read by the peers (SP does not acknowledge handling)")
	default:
		parts = append(parts, "; written (SP does not acknowledge delivery)")
	}
	if gone := connections - before.Pipes; gone > 0 {
		parts = append(parts, sprintf("%s of %d ended early: messages in flight may be lost", counted(gone, "connection"), connections))
	}
	if after.Skipped > 0 {
		parts = append(parts, sprintf("%s not sent to a peer that was too slow", counted(int(after.Skipped), "message")))
	}
	if after.Unheard > 0 {
		parts = append(parts, sprintf("%s sent while no peer was connected", counted(int(after.Unheard), "message")))
	}
	return strings.Join(parts, "; ")
}

// undelivered says what did not reach the peers.
func (s *spSession) undelivered(what string, drained, err error) error {
	code, outcome := api.CodeNoReply, api.Unknown
	if errors.Is(drained, context.DeadlineExceeded) {
		code = api.CodeTimeout
	}
	text := sprintf("sent %s, but not all are known to have reached the peers (%s): %s", what, outcome, reasonOf(drained))
	if err != nil {
		text += "; and before that: " + reasonOf(err)
	}
	return api.NewFault(code, outcome, text, drained)
}

func (s *spSession) runReceive(ctx context.Context) error {
	s.take.Count = s.count
	var err error
	if s.receive != nil {
		err = s.take.Receive(ctx, s.receive)
	} else {
		err = s.take.Wait(ctx)
	}
	err = s.explain(ctx, err) // as long as the socket knows
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), hurryTime)
	defer cancel()
	_ = s.shutdown(ending) // who is in the middle of sending to us is cut off
	if err != nil && ctx.Err() != nil && s.count == 0 {
		return nil // ended by the user, as it was to be
	}
	return err
}

func (s *spSession) runAsk(ctx context.Context) error {
	in := s.input(ctx)
	if in == nil {
		return usage("%v", errNothing)
	}
	if err := s.await(ctx); err != nil {
		return err
	}
	waiting := false
	_, answers, err := spcat.Ask(ctx, in, func(ctx context.Context, question []byte, answered func(spcat.Message) error) error {
		waiting = true
		err := s.ask(ctx, question, answered)
		waiting = err != nil
		return err
	}, s.take.Printer, s.times)
	endless := s.hasBody && s.count == 0 && s.interval > 0
	switch {
	case err != nil && ctx.Err() != nil && !in.Unfinished() && (endless || !waiting):
		return nil // ended by the user, as it was to be
	case err != nil && ctx.Err() != nil && waiting:
		return api.NewFault(api.CodeCanceled, api.Unknown, sprintf("interrupted while waiting for an answer (%s)", api.Unknown), err)
	case err != nil:
		return s.explain(ctx, err) // as long as the socket knows
	case s.missing > 0:
		return api.NewFault(api.CodePartial, "", sprintf("%s, and %s missing", counted(answers, "answer"), countedAre(s.missing)), nil)
	}
	return nil
}

// noteMissing names respondents that did not answer a survey.
func (s *spSession) noteMissing(missing []sp.Missing) {
	s.missing += len(missing)
	for _, m := range missing {
		who := m.URL
		if m.Node != "" {
			who = m.Node + " at " + m.URL
		}
		s.say("no answer from %s: %s", display.Line(who), display.Line(reasonOf(m.Err)))
	}
}

// countedAre is "1 is" or "2 are".
func countedAre(n int) string {
	if n == 1 {
		return "1 is"
	}
	return sprintf("%d are", n)
}

func (s *spSession) runTalk(ctx context.Context) error {
	in := s.input(ctx)
	var linger time.Duration
	if !s.hasBody {
		s.take.Count = s.count
	} else if s.count > 0 {
		linger = s.interval
	}
	if in != nil {
		if err := s.await(ctx); err != nil {
			return err
		}
	}
	sent, err := spcat.Talk(ctx, in, s.send, s.receive, s.take, s.times, linger)
	var silence *spcat.TimeoutError
	switch {
	case ctx.Err() != nil && s.take.Count == 0 && (in == nil || !in.Unfinished()):
		err = nil // ended by the user, as it was to be
	case sent.Messages > 0 && sent.Complete && errors.As(err, &silence):
		err = nil // nobody had to answer
	}
	err = s.explain(ctx, err)
	if sent.Messages == 0 {
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), hurryTime)
		defer cancel()
		_ = s.shutdown(ending)
		return err
	}
	return s.finish(ctx, in, sent, err)
}

// attachFault explains why an address is no good.
func (s *spSession) attachFault(a spAddress, err error) error {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	what := "connect to"
	switch {
	case a.listen && a.url == "":
		what = "offer"
	case a.listen:
		what = "listen on"
	}
	return usage("cannot %s %s: %s", what, a, reasonOf(err))
}

// explain gives an error its exit code.
func (s *spSession) explain(ctx context.Context, err error) error {
	var (
		fault   *api.Fault
		timeout *spcat.TimeoutError
		long    *spcat.TooLongError
		limit   *sp.LimitError
		name    *codec.NameError
		url     *sp.URLError
	)
	switch {
	case err == nil, errors.As(err, &fault):
		return err
	case errors.As(err, &timeout):
		if s.ask != nil && errors.Is(err, sp.ErrNotSent) {
			return api.NewFault(api.CodeTimeout, api.NotDelivered, sprintf("no provider accepted the request within %v (%s)%s; raise --recv-timeout to wait longer",
				timeout.Time, api.NotDelivered, s.obstacle(1)), err)
		}
		more := "--recv-timeout"
		if strings.Contains(timeout.What, "taken") {
			more = "--send-timeout"
		}
		return api.NewFault(api.CodeTimeout, "", sprintf("%s within %v%s; raise %s to wait longer",
			timeout.What, timeout.Time, s.obstacle(1), more), err)
	case errors.As(err, &long):
		return tooLarge(long)
	case errors.As(err, &limit):
		return api.NewFault(api.CodeTooLarge, api.NotDelivered, sprintf("%v (%s); --recv-maxsz can raise it to %d on both sides", limit, api.NotDelivered, sp.HardMaxMessage), err)
	case errors.As(err, &name), errors.As(err, &url):
		return usage("%v", err)
	case errors.Is(err, sp.ErrPanicked):
		return api.NewFault(api.CodeHandlerFailed, api.HandlerFailed, err.Error(), err)
	case errors.Is(err, sp.ErrConnectionLost):
		return api.NewFault(api.CodeNoReply, api.Unknown, sprintf("%s (%s); repeat it only if handling it twice is safe", reasonOf(err), api.Unknown), err)
	case ctx.Err() != nil:
		return err
	}
	return api.NewFault(api.CodeInternal, "", err.Error(), err)
}
