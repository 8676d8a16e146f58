package tunnel

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/netconn"
)

// program is the backend of a port: an Address, or a command that dials one.
type program interface {
	Dial(ctx context.Context) (End, error)
	String() string
}

// port is a named port that other nodes can dial.
type port struct {
	set      *Set
	name     string
	listener net.Listener
	closed   chan struct{} // closed when the port stops accepting connections
	open     atomic.Int32
	checking chan struct{} // semaphore held by check

	mu      sync.Mutex
	program program
	groups  []string
	exit    func()    // leaves those groups
	down    string    // why the latest dial of the program failed
	tried   time.Time // when that dial ended
}

func (s *Set) expose(name string, groups []string, behind program) (*port, error) {
	listener, err := friend.Of(s.node.Net).Listen(name)
	switch {
	case errors.Is(err, netconn.ErrInUse):
		return nil, api.NewFault(api.CodeTaken, "", fmt.Sprintf(`this node already offers the port %s; "parley info" lists its ports`, name), err)
	case errors.Is(err, netconn.ErrClosed):
		return nil, api.Stopping("", err)
	case err != nil:
		return nil, api.NewFault(api.CodeUsage, "", err.Error(), err)
	}
	p := &port{set: s, name: name, listener: listener, closed: make(chan struct{}), checking: make(chan struct{}, 1), exit: func() {}}
	err = p.change(groups, behind)
	if err == nil && !s.tasks.Start(p.serve) {
		err = errStopping
	}
	if err != nil {
		p.close()
		return nil, err
	}
	s.ports.Store(name, p)
	return p, nil
}

// change sets the groups and the backend for future connections. It enters the new groups before leaving the old
// ones, so the node stays in any that are unchanged.
func (p *port) change(groups []string, behind program) error {
	exit, err := p.set.node.Enter(groups)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.exit()
	p.program, p.groups, p.exit = behind, groups, exit
	p.tried = time.Time{}
	return nil
}

// close withdraws the name, and leaves its connections open.
func (p *port) close() {
	p.set.ports.CompareAndDelete(p.name, p)
	_ = p.listener.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.exit()
}

func (p *port) serve() {
	var connections sync.WaitGroup
	defer connections.Wait()
	defer close(p.closed)
	defer context.AfterFunc(p.set.ctx, func() { _ = p.listener.Close() })()
	for {
		conn, err := p.listener.Accept()
		if err != nil {
			return
		}
		connections.Go(func() { p.answer(conn) })
	}
}

func (p *port) answer(conn net.Conn) {
	s, peer := p.set, conn.RemoteAddr().String()
	local, err := p.reach(s.ctx, ReachTime)
	if err != nil {
		s.log.Warn("rejected a connection to a port", "port", p.name, "to", p.describe().To, "peer", peer, "err", err)
		_ = friend.Of(conn.(*netconn.Conn)).Answer(err) // the caller may have disconnected
		_ = conn.Close()
		return
	}
	p.open.Add(1)
	defer p.open.Add(-1)
	s.log.Info("accepted a connection", "port", p.name, "peer", peer)
	_ = friend.Of(conn.(*netconn.Conn)).Answer(nil) // join detects a caller that has disconnected
	if err := s.join(local, Remote(conn)); err != nil {
		s.log.Debug("a connection was interrupted", "port", p.name, "peer", peer, "err", err)
	}
}

func (p *port) reach(ctx context.Context, within time.Duration) (End, error) {
	p.mu.Lock()
	behind := p.program
	p.mu.Unlock()
	dialing, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	local, err := behind.Dial(dialing)
	switch {
	case err == ErrNoFiles:
		return nil, err
	case err != nil && ctx.Err() != nil:
		return nil, context.Cause(ctx)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.down, p.tried = "", time.Now()
	if err != nil {
		p.down = err.Error()
		return nil, &wiring.PortDownError{Reason: p.down}
	}
	return local, nil
}

const (
	checkTimeout  = 2 * time.Second // a program that takes longer to accept a check counts as down
	checkInterval = time.Second     // minimum interval between checks of a healthy program
)

// check updates p.down by dialing the program. Programs may log or penalize empty connections, so a program that is
// not known to be down is dialed only if fresh is true.
func (p *port) check(ctx context.Context, fresh bool) {
	asked := time.Now()
	select {
	case p.checking <- struct{}{}:
		defer func() { <-p.checking }()
	case <-ctx.Done():
		return
	}
	p.mu.Lock()
	isDue := p.tried.Before(asked) && (p.down != "" || fresh && time.Since(p.tried) > checkInterval)
	p.mu.Unlock()
	if !isDue {
		return
	}
	if local, err := p.reach(ctx, checkTimeout); err == nil {
		local.finish(ctx, nil)
	}
}

func (p *port) describe() api.Port {
	p.mu.Lock()
	defer p.mu.Unlock()
	return api.Port{Name: p.name, Groups: p.groups, To: p.program.String(), Connections: int(p.open.Load()), Down: p.down}
}
