package runner

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/internal/await"
)

// ErrDrain, as the cause of the context of Serve, lets the commands finish the messages that the agent has accepted.
var ErrDrain = errors.New("the listener was told to stop")

// countTime is how long after the grace the agent has to say how many messages are left.
const countTime = time.Second

// cut counts the messages that the end of the grace has cut off, and whose senders do not learn of it.
type cut struct {
	running int // their commands were stopped
	left    int // they still waited at the agent
}

// drain asks the agent for no further messages, and waits until the agent ends the stream or the grace is over.
func (s *session) drain(stream context.Context) {
	ctx := stream
	if s.cfg.Grace > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(stream, s.cfg.Grace)
		defer cancel()
	}
	select {
	case <-s.attached:
	case <-ctx.Done():
		return
	}
	if s.source.Answer(stream, s.name, api.SeqDrain, api.Answer{}) != nil {
		return
	}
	if await.Sleep(ctx, 100*time.Millisecond) { // a shorter wait is not worth a note
		if n := s.commands(); n > 0 {
			s.warn("waiting for %s to finish", display.Count(n, "command"))
		}
	}
	<-ctx.Done()
	if stream.Err() == nil {
		s.cutOff(stream)
	}
}

// cutOff ends the session after its grace. The agent's last records say how many messages were left.
func (s *session) cutOff(stream context.Context) {
	s.mu.Lock()
	running := len(s.running)
	s.cut = new(cut)
	s.mu.Unlock()
	if running > 0 {
		s.warn("stopping %s, since --grace (%s) is over", display.Count(running, "command"), display.Duration(s.cfg.Grace))
	}
	ctx, cancel := context.WithTimeout(stream, countTime)
	defer cancel()
	if s.source.Answer(ctx, s.name, api.SeqDrain, api.Answer{Verdict: api.Declined}) == nil {
		<-ctx.Done()
	}
	if stream.Err() == nil && s.hasQueue() { // the agent is older, or this process does not get to read
		s.warn("published messages that still wait are lost; a longer --grace than %s lets them be handled", display.Duration(s.cfg.Grace))
	}
}

// noteStopped counts a message whose command the end of the stream has stopped. cutOff cannot count those:
// commands finish and begin until the agent has learned that the grace is over.
func (s *session) noteStopped(kind string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cut != nil && (kind == api.KindPush || kind == api.KindBroadcast || s.hasQueue()) {
		s.cut.running++
	}
}

// hasQueue reports whether published messages wait for this subscriber alone, and end with it.
func (s *session) hasQueue() bool { return s.scope.Subscribes && len(s.scope.Groups) == 0 }

func (s *session) commands() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.running)
}

func (s *session) noteLagged(missed int) {
	s.mu.Lock()
	cut := s.cut
	if cut != nil {
		cut.left += missed
	}
	s.mu.Unlock()
	if cut == nil {
		s.warn("%s missed: this listener was too slow or out of reach", display.Count(missed, "message"))
	}
}

// lossAtEnd returns the error of a drain that has cut messages off, or nil.
func (s *session) lossAtEnd() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.cut
	if c == nil || c.running+c.left == 0 || s.scope.Watch {
		return nil
	}
	var fates []string
	switch {
	case s.scope.Subscribes:
		fates = append(fates, "lost")
	case c.running > 0:
		fates = append(fates, fmt.Sprintf("%d stopped while running", c.running))
	}
	if !s.scope.Subscribes && c.left > 0 {
		fates = append(fates, fmt.Sprintf("%d kept for a minute for the next listener", c.left))
	}
	text := fmt.Sprintf("--grace (%s) ended with %s not handled (%s); a longer --grace lets them be handled",
		display.Duration(s.cfg.Grace), display.Count(c.running+c.left, "message"), strings.Join(fates, ", "))
	return api.NewFault(api.CodeInternal, "", text, nil)
}
