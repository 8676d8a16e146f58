package spcat

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/sp"
)

const (
	noticeTime   = time.Second // delay before the wait for a peer is reported
	shutdownTime = time.Second // shutdown timeout after an interrupt, or after receiving
)

func (s *socketRun) run(ctx context.Context, node sp.Node) error {
	if err := s.role.open(s); err != nil {
		return command.Usage("%v", err)
	}
	defer s.sock.Close()
	if s.ask == nil && s.send == nil {
		s.intake.Count = s.opts.count // set early, because a handler can get a message as soon as the socket is attached
	}
	for _, a := range s.addresses {
		if !a.listen && s.formsMesh(a.name) {
			continue // joinMesh dials it as part of --listen
		}
		bound, err := s.attach(a, node)
		if err != nil {
			return s.attachFault(a, err)
		}
		switch {
		case a.listen && a.url == "":
			s.note("offering %s at %s", a.name, bound)
		case a.listen:
			s.note("listening at %s", bound)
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

func (s *socketRun) attach(a address, node sp.Node) (bound string, err error) {
	if a.listen && s.formsMesh(a.name) {
		return s.joinMesh(node, a.name)
	}
	return a.attach(s.sock, node)
}

func (s *socketRun) formsMesh(name string) bool {
	if s.joinMesh == nil || name == "" {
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

func (s *socketRun) awaitPeers(ctx context.Context) error {
	n := s.opts.peers
	limited, cancel := withOptionalTimeout(ctx, s.times.Send)
	defer cancel()
	notice := time.AfterFunc(noticeTime, func() { s.note("waiting for %s%s", display.Count(n, "peer"), s.connectionState(n)) })
	err := s.sock.WaitConnected(limited, n)
	notice.Stop()
	switch {
	case err == nil:
	case ctx.Err() == nil && limited.Err() != nil:
		return api.NewFault(api.CodeTimeout, api.NotDelivered, fmt.Sprintf("nothing was sent (%s): %s did not connect within %v%s; start the other side, or increase --send-timeout",
			api.NotDelivered, display.Count(n, "peer"), s.times.Send, s.connectionState(n)), err)
	default:
		return api.NewFault(api.CodeCanceled, api.NotDelivered, fmt.Sprintf("interrupted while waiting for %s%s; nothing was sent (%s)",
			display.Count(n, "peer"), s.connectionState(n), api.NotDelivered), err)
	}
	if s.opts.cluster.Verbose {
		for _, p := range s.sock.Peers() {
			if p.Connected {
				s.Notice("connected to %s", peerName(p))
			}
		}
	}
	if s.delay > 0 && !await.Sleep(ctx, s.delay) {
		return context.Cause(ctx)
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

// connectionState explains why fewer than n peers are connected. The result is empty,
// or a remark in parentheses to append to a sentence.
func (s *socketRun) connectionState(n int) string {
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
		parts = append(parts, fmt.Sprintf("%d connected", connected))
	}
	if len(parts) == 0 && connected == 0 {
		for _, a := range s.addresses {
			switch {
			case !a.listen && a.url == "":
				parts = append(parts, "no node offers "+a.String()+" to this role")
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

func (s *socketRun) runSend(ctx context.Context) error {
	in := s.input(ctx)
	if in == nil {
		return command.Usage("%v", errNoInput)
	}
	if err := s.awaitPeers(ctx); err != nil {
		return err
	}
	sent, err := Send(ctx, in, s.send, s.times)
	return s.finish(ctx, in, sent, err)
}

// finish shuts down a sending socket and reports the result. err is the error from sending, if any. Messages that were
// already queued are drained in either case.
func (s *socketRun) finish(ctx context.Context, in Input, sent Sent, err error) error {
	interrupted := ctx.Err() != nil
	var (
		ending context.Context
		cancel context.CancelFunc
	)
	switch {
	case interrupted:
		ending, cancel = context.WithTimeout(context.WithoutCancel(ctx), shutdownTime)
	case s.times.Send > 0:
		ending, cancel = context.WithTimeout(ctx, s.times.Send)
	default:
		ending, cancel = context.WithCancel(ctx)
	}
	defer cancel()
	before := s.sock.Stats()
	drainErr := s.shutdown(ending)
	what := fmt.Sprintf("%s, %s", display.Count(sent.Messages, "message"), display.Count(int(sent.Bytes), "byte"))
	switch {
	case drainErr != nil:
		return s.undelivered(what, drainErr, err)
	case interrupted && in.Unfinished():
		return api.NewFault(api.CodeCanceled, "", "interrupted after "+what+"; the rest was not sent", context.Cause(ctx))
	case err != nil && !interrupted:
		if sent.Messages > 0 {
			s.note("sent %s before the failure", what)
		}
		return err
	}
	s.note("sent %s%s", what, s.deliverySummary(before, s.sock.Stats()))
	return nil
}

func (s *socketRun) deliverySummary(before, after sp.Stats) string {
	var parts []string
	connections := int(before.Dialed + before.Accepted)
	switch {
	case s.role.name == "push":
		parts = append(parts, "; read by the peers (SP does not acknowledge handling)")
	default:
		parts = append(parts, "; written (SP does not acknowledge delivery)")
	}
	if gone := connections - before.Pipes; gone > 0 {
		parts = append(parts, fmt.Sprintf("%s of %d closed early, so messages in flight may be lost", display.Count(gone, "connection"), connections))
	}
	if after.Skipped > 0 {
		parts = append(parts, fmt.Sprintf("%s not sent to a peer that was too slow", display.Count(int(after.Skipped), "message")))
	}
	if after.Unheard > 0 {
		parts = append(parts, fmt.Sprintf("%s sent while no peer was connected", display.Count(int(after.Unheard), "message")))
	}
	return strings.Join(parts, "; ")
}

func (s *socketRun) undelivered(what string, drainErr, err error) error {
	code, outcome := api.CodeNoReply, api.Unknown
	switch {
	case errors.Is(drainErr, context.DeadlineExceeded):
		code = api.CodeTimeout
	case errors.Is(drainErr, culprit.Err):
		code, drainErr = api.CodeTooLarge, fmt.Errorf("%w; raise --recv-maxsz on the receiver", drainErr)
	}
	text := fmt.Sprintf("sent %s, but not all are known to have reached the peers (%s): %s", what, outcome, reasonOf(drainErr))
	if err != nil {
		text += "; earlier error: " + reasonOf(err)
	}
	return api.NewFault(code, outcome, text, drainErr)
}

func (s *socketRun) runReceive(ctx context.Context) error {
	var err error
	if s.receive != nil {
		err = s.intake.Receive(ctx, s.receive)
	} else {
		err = s.intake.Wait(ctx)
	}
	err = s.explain(ctx, err) // must run before the shutdown, because it inspects the peers
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTime)
	defer cancel()
	_ = s.shutdown(ending) // disconnects peers that are still sending
	if err != nil && ctx.Err() != nil && s.opts.count == 0 {
		return nil // an interrupt is the normal way to stop
	}
	return err
}

func (s *socketRun) runAsk(ctx context.Context) error {
	in := s.input(ctx)
	if in == nil {
		return command.Usage("%v", errNoInput)
	}
	if err := s.awaitPeers(ctx); err != nil {
		return err
	}
	waiting := false
	_, answers, err := Ask(ctx, in, func(ctx context.Context, question []byte, answered func(Message) error) error {
		waiting = true
		err := s.ask(ctx, question, answered)
		waiting = err != nil
		return err
	}, s.intake.Printer, s.times)
	endless := s.hasBody && s.opts.count == 0 && s.interval > 0
	switch {
	case err != nil && ctx.Err() != nil && !in.Unfinished() && (endless || !waiting):
		return nil // an interrupt is the normal way to stop
	case err != nil && ctx.Err() != nil && waiting:
		return api.NewFault(api.CodeCanceled, api.Unknown, fmt.Sprintf("interrupted while waiting for a reply (%s)", api.Unknown), err)
	case err != nil:
		return s.explain(ctx, err) // must run before the socket closes, because it inspects the peers
	case s.missing > 0:
		return api.NewFault(api.CodePartial, "", fmt.Sprintf("%s, and %s missing", display.Count(answers, "answer"), countedAre(s.missing)), nil)
	}
	return nil
}

func (s *socketRun) noteMissing(missing []sp.Missing) {
	s.missing += len(missing)
	for _, m := range missing {
		respondent := m.URL
		if m.Node != "" {
			respondent = m.Node + " at " + m.URL
		}
		s.Notice("no answer from %s: %s", display.Line(respondent), display.Line(reasonOf(m.Err)))
	}
}

func countedAre(n int) string {
	if n == 1 {
		return "1 is"
	}
	return fmt.Sprintf("%d are", n)
}

func (s *socketRun) runTalk(ctx context.Context) error {
	in := s.input(ctx)
	var linger time.Duration
	if !s.hasBody {
		s.intake.Count = s.opts.count
	} else if s.opts.count > 0 {
		linger = s.interval
	}
	if in != nil {
		if err := s.awaitPeers(ctx); err != nil {
			return err
		}
	}
	sent, err := Talk(ctx, in, s.send, s.receive, s.intake, s.times, linger)
	var timeout *TimeoutError
	switch {
	case ctx.Err() != nil && s.intake.Count == 0 && (in == nil || !in.Unfinished()):
		err = nil // an interrupt is the normal way to stop
	case sent.Messages > 0 && sent.Complete && errors.As(err, &timeout):
		err = nil // the peers are not required to answer
	}
	err = s.explain(ctx, err)
	if sent.Messages == 0 {
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTime)
		defer cancel()
		_ = s.shutdown(ending)
		return err
	}
	return s.finish(ctx, in, sent, err)
}
