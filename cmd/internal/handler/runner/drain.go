package runner

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

// ErrDrain, as the cause of the context of Serve, lets the commands finish the messages that the agent has accepted.
var ErrDrain = errors.New("the listener was told to stop")

// countTimeout is how long after the grace the agent has to say how many messages are left.
const countTimeout = time.Second

// unhandled counts the messages that the end of the grace has cut off, and whose senders do not learn of it.
type unhandled struct {
	running int // their commands were stopped
	left    int // they still waited at the agent
}

// drain asks the agent for no further messages, and waits until the agent ends the stream or the grace is over.
func (l *listener) drain(stream context.Context) {
	ctx := stream
	if l.cfg.Grace > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(stream, l.cfg.Grace)
		defer cancel()
	}
	select {
	case <-l.attached:
	case <-ctx.Done():
		return
	}
	if l.source.Answer(stream, l.id, api.SeqDrain, api.Answer{}) != nil {
		return
	}
	if await.Sleep(ctx, 100*time.Millisecond) { // a shorter wait is not worth a note
		if n := l.commands(); n > 0 {
			l.warn("waiting for %s to finish", display.Count(n, "command"))
		}
	}
	<-ctx.Done()
	if stream.Err() == nil {
		l.abortDrain(stream)
	}
}

// abortDrain ends the session after its grace. The agent's last events say how many messages were left.
func (l *listener) abortDrain(stream context.Context) {
	l.mu.Lock()
	running := len(l.running)
	l.unhandled = new(unhandled)
	l.mu.Unlock()
	if running > 0 {
		l.warn("stopping %s, because --grace (%s) has expired", display.Count(running, "command"), display.Duration(l.cfg.Grace))
	}
	ctx, cancel := context.WithTimeout(stream, countTimeout)
	defer cancel()
	if l.source.Answer(ctx, l.id, api.SeqDrain, api.Answer{Verdict: api.Declined}) == nil {
		<-ctx.Done()
	}
	if stream.Err() == nil && l.hasQueue() { // the agent is older, or this process does not get to read
		l.warn("queued published messages are lost; increase --grace from %s to let them be handled", display.Duration(l.cfg.Grace))
	}
}

// noteStopped counts a message whose command the end of the stream has stopped. abortDrain cannot count those:
// commands finish and begin until the agent has learned that the grace is over.
func (l *listener) noteStopped(kind string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unhandled != nil && (kind == api.KindPush || kind == api.KindBroadcast || l.hasQueue()) {
		l.unhandled.running++
	}
}

// hasQueue reports whether published messages wait for this subscriber alone, and end with it.
func (l *listener) hasQueue() bool { return l.scope.Subscribes && len(l.scope.Groups) == 0 }

func (l *listener) commands() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.running)
}

func (l *listener) noteLagged(missed int) {
	l.mu.Lock()
	cut := l.unhandled
	if cut != nil {
		cut.left += missed
	}
	l.mu.Unlock()
	if cut == nil {
		l.warn("%s missed: this listener was too slow or unreachable", display.Count(missed, "message"))
	}
}

// lossAtEnd returns the error of a drain that has cut messages off, or nil.
func (l *listener) lossAtEnd() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.unhandled
	if c == nil || c.running+c.left == 0 || l.scope.Watch {
		return nil
	}
	var fates []string
	switch {
	case l.scope.Subscribes:
		fates = append(fates, "lost")
	case c.running > 0:
		fates = append(fates, fmt.Sprintf("%d stopped while running", c.running))
	}
	if !l.scope.Subscribes && c.left > 0 {
		fates = append(fates, fmt.Sprintf("%d kept for a minute for the next listener", c.left))
	}
	text := fmt.Sprintf("--grace (%s) expired with %s not handled (%s); increase --grace to let them be handled",
		display.Duration(l.cfg.Grace), display.Count(c.running+c.left, "message"), strings.Join(fates, ", "))
	return api.NewFault(api.CodeInternal, "", text, nil)
}
