package agentconn

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// queueShare is the fraction of its timeout that a call may spend waiting for the window. Without such a limit, an
// overloaded client would send every call just before its deadline, and all of them would fail with an unknown
// outcome.
const queueShare = 0.9

type call struct {
	done     chan bool // receives true with a response, or false when the session closes; buffered
	response frame.FromAgent
	end      uint64 // the offset at which the request ends in the session's output

	// abandoned holds the ticket of a call whose caller has given up. The agent still counts the call, so the ticket is
	// released only when the response arrives. SharedSession.mu guards it.
	abandoned ticket
}

var callPool = sync.Pool{New: func() any { return &call{done: make(chan bool, 1)} }}

// call sends request once the window has capacity, and stores the agent's result or fault in response. If request has
// no timeout, it gets the deadline of ctx. An error is an *api.Fault, and means that there is no response.
func (s *SharedSession) call(ctx context.Context, request *frame.FromClient, response *frame.FromAgent) error {
	deadline, setsTimeout := ctx.Deadline()
	setsTimeout = setsTimeout && request.Timeout == 0
	reserve := min(s.client.Reserve, time.Until(deadline)/20)
	ticket, err := s.admit(ctx, request)
	if err != nil {
		return err
	}
	defer ticket.release()
	for backoff := (await.Backoff{Min: 10 * time.Millisecond, Max: maxRetryDelay}); ; {
		if setsTimeout {
			// Truncate to milliseconds so that consecutive calls have the same timeout, which the agent parses faster.
			request.Timeout = max(time.Until(deadline)-reserve, time.Millisecond).Truncate(time.Millisecond)
		}
		if err := s.await(ctx, s.send(request), &ticket, request, response); err != nil || !response.WindowFull {
			return err
		}

		// The agent's window can shrink while other clients use its memory, so retry after a delay. Keep the ticket
		// meanwhile, or every waiting call would be sent and rejected too.
		delay := backoff.Next()
		if time.Until(deadline) < delay+2*reserve {
			return nil
		}
		unsent, _ := outcomesOf(request)
		select {
		case <-time.After(delay):
		case <-s.ended:
			return s.endFault(unsent)
		case <-ctx.Done():
			return s.client.unreachable(ctx, ctx.Err(), unsent)
		}
	}
}

// send queues an admitted request. The caller must pass the call to await. It is nil if the session has closed.
func (s *SharedSession) send(request *frame.FromClient) *call {
	c := callPool.Get().(*call)
	open := s.register(c, request)
	if open == 0 {
		return nil
	}
	c.end = s.conn.sendAlone(request, open == 1)
	return c
}

// await waits for the response to request. If it gives up waiting, it takes ownership of the ticket.
func (s *SharedSession) await(ctx context.Context, c *call, ticket *ticket, request *frame.FromClient, response *frame.FromAgent) error {
	unsent, unanswered := outcomesOf(request)
	if c == nil {
		return s.endFault(unsent)
	}
	var isAnswered bool
	select {
	case isAnswered = <-c.done:
	case <-ctx.Done():
		if ctx.Err() == context.Canceled || s.cancelsAtDeadline(request) {
			s.conn.send(&frame.FromClient{Type: frame.TypeCancel, Ref: request.Ref})
		}
		select {
		case isAnswered = <-c.done:
		case <-time.After(s.client.Grace):
			s.abandon(request.Ref, ticket)
			if request.IsMessage() && !s.client.isLibrary() { // the agent answers a cancellation well within its Grace
				return s.client.Frozen(unanswered)
			}
			return s.client.unreachable(ctx, ctx.Err(), unanswered)
		}
	}
	end := c.end
	*response = c.response
	*c = call{done: c.done}
	callPool.Put(c)
	switch {
	case isAnswered:
		return nil
	case s.cause == errGoodbye || s.conn.writtenBytes < end:
		return s.endFault(unsent)
	}
	return s.endFault(unanswered)
}

// cancelsAtDeadline reports whether the client cancels request when its deadline passes. Canceling obtains the outcome
// sooner, because the agent's timeout starts only when it reads the frame, which can be late under load.
//
// Broadcasts, publishes and messages that wait for a receiver are left to the agent's timeout. If they were canceled, the
// agent would report errors such as an empty group, which the client cannot recognize as timeouts.
// So is every message of a command, whose Grace leaves time for the agent's more detailed report.
func (s *SharedSession) cancelsAtDeadline(request *frame.FromClient) bool {
	return s.client.isLibrary() && request.IsMessage() && !request.Wait && request.Type != api.KindBroadcast && request.Type != api.KindPublish
}

func (s *SharedSession) abandon(ref frame.Ref, t *ticket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	number, _ := ref.Number()
	if c := s.calls[number]; c != nil {
		c.abandoned, *t = *t, ticket{}
	}
}

// register returns the number of open calls, or 0 if the session has closed.
func (s *SharedSession) register(c *call, request *frame.FromClient) (open int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.calls == nil {
		return 0
	}
	s.lastRef++
	request.Ref, s.calls[s.lastRef] = frame.NumberRef(s.lastRef), c
	return len(s.calls)
}

// checkSize returns a fault if request is too large for the agent, which would close the session after a long line.
func (c *Client) checkSize(request *frame.FromClient) error {
	var f *api.Fault
	switch {
	case len(request.Body) > api.MaxMessage:
		f = api.TooLarge("the body", fmt.Sprintf("%d bytes", len(request.Body)))
	case !request.FitsLine():
		f = api.NewFault(api.CodeTooLarge, "", fmt.Sprintf("the keys and names of the call exceed %d bytes; use shorter ones", frame.MaxLine), nil)
	default:
		return nil
	}
	f.Outcome, _ = outcomesOf(request)
	return c.reword(f)
}

func (s *SharedSession) admit(ctx context.Context, request *frame.FromClient) (ticket, error) {
	unsent, _ := outcomesOf(request)
	if err := s.client.checkSize(request); err != nil {
		return ticket{}, err
	}
	w, to, size := s.window, routeOf(request), len(request.Body)+frame.Overhead
	if request.Job.Wait {
		w = s.waits
	}
	if t, ok := w.tryAcquire(to, size); ok {
		return t, nil
	}

	queueing, cancel := await.Share(ctx, queueShare)
	defer cancel()
	t, ok := w.acquire(queueing, s.ended, to, size)
	switch {
	case ok:
		return t, nil
	case s.HasEnded():
		return t, s.endFault(unsent)
	case ctx.Err() == context.Canceled:
		return t, s.client.unreachable(ctx, ctx.Err(), unsent)
	}
	return t, s.timedOut(request, unsent, "it timed out while it waited behind earlier calls of this client")
}

func (s *SharedSession) timedOut(request *frame.FromClient, outcome, why string) error {
	reason := fmt.Sprintf("%s failed%s: %s", describe(request), inParens(outcome), why)
	advice := api.Advise("make fewer concurrent calls, or use a longer %s", api.OptionTimeout)
	return s.client.reword(api.Explain(api.CodeTimeout, outcome, reason, advice, nil))
}

func routeOf(request *frame.FromClient) route {
	to := route{destinationKey{request.Type, request.Node + request.Map.Name}, request.Type, request.Topic}
	if request.IsMessage() && request.Node != "" && request.Type != api.KindOutbox {
		// Sends, requests and pushes count as one destination, because a slow receiver delays all of them.
		to.destination.kind = ""
	}
	return to
}

func describe(request *frame.FromClient) string {
	switch {
	case !request.IsMessage():
		return "the call"
	case request.Node == "":
		return request.Type
	}
	return request.Type + " to " + request.Node
}

// outcomesOf returns the outcome to report if the agent never started the request, and the outcome if it may have
// started but did not answer.
func outcomesOf(request *frame.FromClient) (unsent, unanswered string) {
	switch {
	case request.IsMessage():
		return api.NotDelivered, api.Unknown
	case request.Type == frame.TypeFlush: // the outcome is that of the quiet messages before it
		return api.Unknown, api.Unknown
	case request.Type == frame.TypeAudience:
		return api.NotDelivered, api.NotDelivered
	case request.Type == frame.TypeMapSet, request.Type == frame.TypeMapDelete, request.Job.Action == api.JobRetry:
		return "", api.Unknown
	}
	return "", ""
}
