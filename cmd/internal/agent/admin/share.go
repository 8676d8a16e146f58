package admin

import (
	"context"
	"errors"
	"net"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// shareTimeout is how long Share waits for the agent to start passing connections to this process. If the agent takes
// longer, it proxies the connections in the meantime.
const shareTimeout = time.Second

// Share makes the services on ln's port reachable through the agent's gossip port. If the system can pass file
// descriptors, the agent passes those connections to the returned listener. Otherwise the agent connects to ln and
// proxies them.
func (r router) Share(ln net.Listener) net.Listener {
	l := &sharedListener{d: r.d, port: strconv.Itoa(ln.Addr().(*net.TCPAddr).Port)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.Shared = underlay.Share(ln, l.stop)
	r.d.shared.Store(l.port, l)
	if socket.PassesDescriptors {
		answered := make(chan struct{})
		l.running.Go(func() { l.acceptPassed(sync.OnceFunc(func() { close(answered) })) })
		select {
		case <-answered:
		case <-time.After(shareTimeout):
		}
	}
	return l
}

func (d *Directory) isShared(endpoint string) bool {
	_, shared := d.shared.Load(endpoint[strings.LastIndexByte(endpoint, ':')+1:])
	return shared
}

// sharedListener accepts both direct connections and connections that the agent passes to it.
type sharedListener struct {
	*underlay.Shared
	d    *Directory
	port string

	ctx     context.Context // cancelled by Close
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// acceptPassed receives connections from the agent, reconnecting when the agent restarts. It returns on Close, or if
// the agent cannot pass connections.
func (l *sharedListener) acceptPassed(answered func()) {
	_ = agentconn.Reconnect(l.ctx, func(connected func()) (again bool, _ error) { // Directory.hold reports an unreachable agent
		control, _, err := l.d.client.Upgrade(l.ctx, api.PathAccept, url.Values{api.ParamPort: {l.port}}, api.UpgradeDescriptors)
		answered()
		if err != nil {
			f, ok := errors.AsType[*api.Fault](err)
			return ok && f.Code == api.CodeUnreachable, nil
		}
		connected()
		defer control.Close()
		defer context.AfterFunc(l.ctx, func() { _ = control.Close() })()
		for {
			conn, err := socket.Take(control)
			if err != nil {
				return !errors.Is(err, socket.ErrNoDescriptor), nil
			}
			l.Deliver(conn, nil)
		}
	})
}

func (l *sharedListener) stop() {
	l.d.shared.CompareAndDelete(l.port, l)
	l.cancel()
	l.running.Wait()
}
