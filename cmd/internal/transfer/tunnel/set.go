package tunnel

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/netconn"
)

// Node is the part of the agent that a Set uses. Its functions return *api.Fault errors.
type Node struct {
	Net   *netconn.Network
	Dial  func(ctx context.Context, to api.PortTarget) (End, error)
	Enter func(groups []string) (exit func(), err error)
	Log   *slog.Logger

	SocketGroup *socket.Group // the group that may connect to the listening Unix sockets, if any
}

// Set holds an agent's ports and their connections. It is safe for concurrent use.
type Set struct {
	node   Node
	log    *ratelog.Log
	ctx    context.Context // parent context of all connections
	cancel context.CancelCauseFunc
	tasks  await.TaskGroup // all goroutines; Shutdown waits for them
	cutOff atomic.Int32

	ports        sync.Map // *port by name, including the ports of commands
	dialRequests sync.Map // dialRequest by call ID

	mu         sync.Mutex
	specs      []Spec
	configured map[string]*port // by name
	forwards   map[Address]*forward
}

var errStopping = api.Stopping("", netconn.ErrClosed)

func NewSet(node Node) *Set {
	s := &Set{
		node: node, log: ratelog.NewLimited(node.Log, 60, time.Minute),
		configured: make(map[string]*port), forwards: make(map[Address]*forward),
	}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	return s
}

func (s *Set) join(local, remote End) error {
	err := Join(s.ctx, local, remote)
	if err == errStopping {
		s.cutOff.Add(1)
	}
	return err
}

// Shutdown stops accepting connections and waits for the open ones to finish. When ctx is done, it resets the
// remaining connections and returns their number. It may be called more than once.
func (s *Set) Shutdown(ctx context.Context) (cutOff int) {
	s.tasks.Close()
	s.node.Net.StopListening()
	_ = s.Apply(nil)
	defer context.AfterFunc(ctx, func() { s.cancel(errStopping) })()
	s.tasks.Wait()
	return int(s.cutOff.Swap(0))
}

func (s *Set) List() (all []api.Port) {
	for _, p := range s.ports.Range {
		all = append(all, p.(*port).describe())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.forwards {
		all = append(all, f.describe())
	}
	slices.SortFunc(all, func(a, b api.Port) int { return cmp.Or(cmp.Compare(a.Listen, b.Listen), cmp.Compare(a.Name, b.Name)) })
	return all
}

// Check returns the offered ports for a status report. It first redials the programs that were down, or all programs
// if fresh is true.
func (s *Set) Check(ctx context.Context, fresh bool) (all []status.Exposed) {
	var checks sync.WaitGroup
	for _, p := range s.ports.Range {
		checks.Go(func() { p.(*port).check(ctx, fresh) })
	}
	checks.Wait()
	for _, p := range s.List() {
		if p.Listen == "" {
			all = append(all, status.Exposed{Name: p.Name, Connections: p.Connections, Down: p.Down})
		}
	}
	return all
}
