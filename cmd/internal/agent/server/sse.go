package server

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

type lagged struct {
	Type string    `json:"type"`
	Time time.Time `json:"time"`
	Lost int       `json:"lost,omitempty"` // 0 if the number is unknown because the stream was resumed
}

func (g *HTTPServer) missed(n int) lagged {
	g.stats.streamsLost.Add(uint64(n))
	return lagged{Type: api.ListenerLagged, Time: time.Now(), Lost: n}
}

func (s *sse) clusterEvent(e api.Event) error {
	if e.Member == nil {
		return s.event(e.Type, s.gateway.missed(e.Lost))
	}
	return s.event(e.Type, e)
}

// messages streams the messages that arrive at the node. Unless it is from an outbox, a message counts as handled
// once it is written to the stream.
func (c *apiCall) messages(ctx context.Context) (any, error) {
	if err := api.CheckTopics(c.listener.Topics); err != nil {
		return nil, err
	}
	listen := func(ctx context.Context) iter.Seq2[api.ListenerEvent, error] { return c.agent.Listen(ctx, c.listener) }
	listenerID := ""
	return nil, streamEvents(ctx, c, listen, func(s *sse, rec api.ListenerEvent) error {
		switch rec.Type {
		case api.ListenerAttached:
			listenerID = rec.ListenerID
		case api.ListenerLagged:
			return s.event(rec.Type, c.gateway.missed(rec.Lost))
		case api.ListenerMessage:
			if err := s.event(rec.Type, rec.Message); err != nil {
				return err
			}
			_ = c.agent.Answer(ctx, listenerID, rec.Seq, api.Answer{}) // a local Answer never fails
		}
		return nil
	})
}

// streamEvents writes server-sent events until the source is exhausted or the client disconnects or stops reading. It
// subscribes before it responds, so the client misses nothing after the response.
func streamEvents[T any](ctx context.Context, c *apiCall, subscribe func(context.Context) iter.Seq2[T, error], write func(*sse, T) error) error {
	leave, err := c.gateway.enterStream()
	if err != nil {
		return err
	}
	defer leave()
	var keepalive sync.WaitGroup
	defer keepalive.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	source := subscribe(ctx)
	s := &sse{apiCall: c, stream: c.eventPrefix(rand.Text()[:8])}
	if s.begin(c.lastPosition() != "") != nil {
		cancel() // the loop below releases the subscription
	}
	keepalive.Go(func() {
		defer cancel()
		for {
			select {
			case <-time.After(c.limits.alive):
				if s.text(":\n\n") != nil {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	})
	for v, err := range source {
		if err != nil {
			_ = s.event("fault", c.fault(err, false, queryWording))
		}
		if err != nil || write(s, v) != nil {
			break
		}
	}
	return nil
}

type sse struct {
	*apiCall
	stream string // prefix of the event IDs
	n      int    // number of the last event

	mu  sync.Mutex // serializes writes
	err error
}

// begin writes the header. If resumed is set, it also sends a "lagged" event, because missed events are not replayed.
func (s *sse) begin(resumed bool) error {
	s.w.Header().Set("Content-Type", "text/event-stream")
	s.w.Header().Set("X-Accel-Buffering", "no") // proxies must not buffer the events
	s.w.WriteHeader(http.StatusOK)
	// Send an ID without an event, so that the client has a Last-Event-ID if it reconnects before the first event.
	if err := s.text(fmt.Sprintf(":\nretry: 2000\nid: %s-%d\n\n", s.stream, s.n)); err != nil || !resumed {
		return err
	}
	return s.event(api.ListenerLagged, lagged{Type: api.ListenerLagged, Time: time.Now()})
}

func (s *sse) event(name string, data any) error {
	s.n++
	return s.write(func() error {
		if _, err := fmt.Fprintf(s.w, "id: %s-%d\nevent: %s\ndata: ", s.stream, s.n, name); err != nil {
			return err
		}
		if m, ok := data.(*api.Message); ok {
			if err := m.WriteJSON(s.w); err != nil {
				return err
			}
			_, err := io.WriteString(s.w, "\n\n")
			return err
		}
		text, err := json.Marshal(data)
		if err != nil {
			return err
		}
		_, err = s.w.Write(append(text, "\n\n"...))
		return err
	})
}

func (s *sse) text(text string) error {
	return s.write(func() error {
		_, err := io.WriteString(s.w, text)
		return err
	})
}

func (s *sse) write(encode func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	s.extendWriteDeadline()
	s.err = encode()
	if s.err == nil {
		s.err = s.flush()
	}
	if errors.Is(s.err, os.ErrDeadlineExceeded) {
		s.stats.streamsCutOff.Add(1)
	}
	return s.err
}
