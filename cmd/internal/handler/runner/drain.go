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

// ErrDrain is a cancellation cause for the context of Serve. It lets the commands finish the messages that the agent
// has accepted.
var ErrDrain = errors.New("the listener was told to stop")

// countTimeout is how long to wait, after the grace period, for the agent to report the number of remaining messages.
const countTimeout = time.Second

// unhandled counts the messages left over when the grace period expired. It includes only those whose senders will not
// be notified.
type unhandled struct {
	running int
	queued  int
}

// drain asks the agent to stop accepting messages, and waits until the agent ends the stream or the grace period
// expires.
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
	if await.Sleep(ctx, 100*time.Millisecond) { // do not report a short wait
		if n := l.commands(); n > 0 {
			l.warn("waiting for %s to finish", display.Count(n, "command"))
		}
	}
	<-ctx.Done()
	if stream.Err() == nil {
		l.abortDrain(stream)
	}
}

// abortDrain ends the session after the grace period. The agent's final events report how many messages remain.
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
	if stream.Err() == nil && l.hasQueue() { // no count arrived in time
		l.warn("queued published messages are lost; increase --grace from %s to let them be handled", display.Duration(l.cfg.Grace))
	}
}

// noteStopped counts a message whose command was stopped because the stream ended. abortDrain cannot do the counting,
// because commands keep starting and finishing until the agent learns that the grace period has expired.
func (l *listener) noteStopped(kind string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unhandled != nil && (kind == api.KindPush || kind == api.KindBroadcast || l.hasQueue()) {
		l.unhandled.running++
	}
}

// hasQueue reports whether this subscriber has a private queue, whose messages are lost when it detaches.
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
		cut.queued += missed
	}
	l.mu.Unlock()
	if cut == nil {
		l.warn("%s missed: this listener was too slow or unreachable", display.Count(missed, "message"))
	}
}

func (l *listener) lossAtEnd() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.unhandled
	if c == nil || c.running+c.queued == 0 || l.scope.Watch {
		return nil
	}
	var fates []string
	switch {
	case l.scope.Subscribes:
		fates = append(fates, "lost")
	case c.running > 0:
		fates = append(fates, fmt.Sprintf("%d stopped while running", c.running))
	}
	if !l.scope.Subscribes && c.queued > 0 {
		fates = append(fates, fmt.Sprintf("%d kept for a minute for the next listener", c.queued))
	}
	text := fmt.Sprintf("--grace (%s) expired with %s not handled (%s); increase --grace to let them be handled",
		display.Duration(l.cfg.Grace), display.Count(c.running+c.queued, "message"), strings.Join(fates, ", "))
	return api.NewFault(api.CodeInternal, "", text, nil)
}
