// Package apitest supports tests of the agent's API. [Scripted] is a fake agent, and [OptionCases] returns the message
// options that every entry point is tested with.
package apitest

import (
	"context"
	"fmt"
	"io"
	"iter"
	"net"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Scripted is a fake Agent that returns the values in its fields and records its latest call.
type Scripted struct {
	api.Agent // nil, so methods that Scripted does not implement panic
	Err       error
	Delivery  api.Delivery
	Asked     string
	Body      []byte
	Time      time.Duration // timeout of the latest call
	Block     bool          // calls block until their context is done
	Blocked   func()        // called when a call blocks
	EventList []api.Event
	Sets      []map[string]api.Provider
	Entries   []api.OutboxEntry
}

func (s *Scripted) note(ctx context.Context, format string, args ...any) error {
	s.Asked = fmt.Sprintf(format, args...)
	if d, ok := ctx.Deadline(); ok {
		s.Time = time.Until(d)
	}
	if s.Block {
		if s.Blocked != nil {
			s.Blocked()
		}
		<-ctx.Done()
		if ctx.Err() == context.Canceled {
			return api.NewFault(api.CodeCanceled, api.Unknown, "canceled at the agent", ctx.Err())
		}
		return api.NewFault(api.CodeTimeout, api.Unknown, "timed out at the agent", ctx.Err())
	}
	return s.Err
}

func (s *Scripted) Members(ctx context.Context) ([]api.Member, error) {
	return []api.Member{{Name: "n1", Tags: map[string]string{"k": "v"}}}, s.note(ctx, "members")
}

func (s *Scripted) Groups(ctx context.Context, group string) ([]api.GroupMember, error) {
	return nil, s.note(ctx, "groups %s", group)
}

func (s *Scripted) Subscriptions(ctx context.Context, topic string) ([]api.Subscription, error) {
	return nil, s.note(ctx, "subscriptions %s", topic)
}

func (s *Scripted) Nearby(context.Context, api.Miss) (api.Nearby, error) { return api.Nearby{}, nil }

func (s *Scripted) Backlog(context.Context, string) (backlog.Summary, error) {
	return backlog.Summary{}, nil
}

func (s *Scripted) Info(ctx context.Context) (api.Info, error) {
	return api.Info{Name: "n1", PID: 7}, s.note(ctx, "info")
}

func (s *Scripted) Deliver(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	s.Body, s.Delivery = d.Body, d
	switch d.Kind {
	case api.KindRequest:
		r.Reply = append([]byte("re:"), d.Body...)
	case api.KindOutbox:
		r.Stored = api.Stored{ID: "n2/7", Receiver: api.ReceiverUnknown, Similar: []string{"n3"}}
	case api.KindBroadcast:
		r.Receipt = api.Receipt{Members: 2, Handled: []string{"a"}, Failed: map[string]api.Failure{"b": {Error: "why", Outcome: api.Unknown}}}
	case api.KindPublish:
		r.Published = api.Published{Topic: d.Topic, Nodes: 1}
	}
	if d.Group() != "" && (d.Kind == api.KindSend || d.Kind == api.KindRequest) {
		r.Member = "w2"
	}
	if d.Trace {
		r.Steps = []api.Step{{Name: "lookup"}}
	}
	return r, s.note(ctx, "%s %+v", d.Kind, d.SendOptions)
}

func (s *Scripted) Ping(ctx context.Context, to api.SendOptions) (api.Pong, error) {
	return api.Pong{Took: 123 * time.Microsecond, Via: "n3"}, s.note(ctx, "ping %+v", to)
}

func (s *Scripted) Join(ctx context.Context, seeds []string) (int, error) {
	return len(seeds), s.note(ctx, "join %q", seeds)
}

func (s *Scripted) Forget(ctx context.Context, names []string) ([]string, error) {
	return names, s.note(ctx, "forget %q", names)
}

func (s *Scripted) Leave(ctx context.Context) error { return s.note(ctx, "leave") }

func (s *Scripted) OutboxContents() api.OutboxContents { return api.OutboxContents{} }

func (s *Scripted) Drain(ctx context.Context, timeout time.Duration) iter.Seq2[api.DrainProgress, error] {
	return func(yield func(api.DrainProgress, error) bool) {
		yield(api.DrainProgress{Phase: api.DrainLeft}, s.note(ctx, "drain %v", timeout))
	}
}

func (s *Scripted) Keys(ctx context.Context, c api.KeyChange) (api.KeyReport, error) {
	return api.KeyReport{ID: "1a2b3c4d", Nodes: []api.NodeKeys{{Node: "n1", Keys: []string{"1a2b3c4d"}}}}, s.note(ctx, "keys %s %s", c.Do, c.ID)
}

func (s *Scripted) Tags(ctx context.Context, c api.TagChange) (map[string]string, error) {
	return map[string]string{"a": "b"}, s.note(ctx, "tags %v %v", c.Set, c.Delete)
}

func (s *Scripted) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	return func(yield func(api.Event, error) bool) {
		for _, e := range s.EventList {
			if !yield(e, nil) {
				return
			}
		}
		if s.Err != nil {
			yield(api.Event{}, s.Err)
			return
		}
		<-ctx.Done()
	}
}

func (s *Scripted) Providers(ctx context.Context, service string) iter.Seq2[api.Providers, error] {
	s.Asked = "providers " + service
	return func(yield func(api.Providers, error) bool) {
		if s.Err != nil {
			yield(api.Providers{}, s.Err)
			return
		}
		for _, set := range s.Sets {
			if !yield(api.Providers{Providers: set}, nil) {
				return
			}
		}
		<-ctx.Done()
	}
}

func (s *Scripted) Lookup(ctx context.Context, node, service string) (api.Provider, error) {
	return api.Provider{URL: "tcp://127.0.0.1:1", Instance: "7"}, s.note(ctx, "lookup %s %s", node, service)
}

func (s *Scripted) Pipe(ctx context.Context, to api.SendOptions, within time.Duration, in io.ReadCloser, out io.Writer, begun func(string)) error {
	if to.Node == "nobody" {
		return s.note(ctx, "pipe %+v %v", to, within)
	}
	begun("n2")
	fmt.Fprintf(out, "to %s on %s: ", to.Node, to.Topic)
	if _, err := io.Copy(out, in); err != nil { // echo while the input is still open
		return err
	}
	return s.note(ctx, "pipe %+v %v", to, within)
}

func (s *Scripted) Offer(ctx context.Context, o api.Offer) iter.Seq2[api.Provider, error] {
	s.Asked = fmt.Sprintf("offer %+v", o)
	return func(yield func(api.Provider, error) bool) {
		if s.Err != nil {
			yield(api.Provider{}, s.Err)
			return
		}
		if yield(api.Provider{URL: "tcp://127.0.0.1" + o.Endpoint, Instance: "7"}, nil) {
			<-ctx.Done()
		}
	}
}

func (s *Scripted) OutboxList(ctx context.Context, node string, dead bool) iter.Seq2[api.OutboxEntry, error] {
	err := s.note(ctx, "outbox list %s %v", node, dead)
	return func(yield func(api.OutboxEntry, error) bool) {
		for _, e := range s.Entries {
			if !yield(e, nil) {
				return
			}
		}
		if err != nil {
			yield(api.OutboxEntry{}, err)
		}
	}
}

func (s *Scripted) OutboxShow(ctx context.Context, id string) (api.OutboxEntry, error) {
	return api.OutboxEntry{ID: id, Content: []byte{0, 255}}, s.note(ctx, "outbox show %s", id)
}

func (s *Scripted) OutboxRemove(ctx context.Context, id string) (api.OutboxEntry, error) {
	return api.OutboxEntry{ID: id, MaybeHandled: true}, s.note(ctx, "outbox remove %s", id)
}

func (s *Scripted) OutboxRetry(ctx context.Context, id string) (string, error) {
	return "n2/9", s.note(ctx, "outbox retry %s", id)
}

func (s *Scripted) OutboxCounts(ctx context.Context) ([]api.OutboxCount, error) {
	return nil, s.note(ctx, "outbox counts")
}

func (s *Scripted) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	return api.Job{ID: call.ID, State: api.StateDone, HasResult: true, Result: []byte("9")}, s.note(ctx, "job %+v", call)
}

func (s *Scripted) Examine(ctx context.Context, _ doctor.Query) (doctor.View, error) {
	return doctor.View{}, s.note(ctx, "examine")
}

func (s *Scripted) RoundTrip(ctx context.Context, between api.Pair) (status.Link, error) {
	return status.Link{}, s.note(ctx, "round trip %+v", between)
}

func (*Scripted) Self() (name, instance string) { return "n1", "7" }

func (*Scripted) SharedOutbox() string { return "" }

func (*Scripted) LinkIsFull(string) bool { return false }

func (*Scripted) AwaitJoin(context.Context) error { return nil }

func (*Scripted) CheckJoined() error { return nil }

func (*Scripted) IdentityFeed(context.Context) iter.Seq2[api.IdentityFeed, error] {
	return func(yield func(api.IdentityFeed, error) bool) {
		yield(api.IdentityFeed{}, api.NewFault(api.CodeUsage, "", "the agent has no identity", nil))
	}
}

// A Scripted agent has none of the components that need a real node.

func (*Scripted) Ports() *tunnel.Set             { return nil }
func (*Scripted) Router() underlay.Router        { return nil }
func (*Scripted) Substitute(_, _ net.Conn)       {}
func (*Scripted) FastPath() session.FastPath     { return nil }
func (*Scripted) SessionMemory() *session.Memory { return nil }
func (*Scripted) Maps() *mapset.Set              { return nil }

func (*Scripted) Charter(context.Context, admin.CharterCall) (admin.CharterAnswer, error) {
	return admin.CharterAnswer{}, nil
}
