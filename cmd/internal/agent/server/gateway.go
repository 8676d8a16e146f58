package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/net/openfiles"
)

type HTTPConfig struct {
	Addr string // HOST:PORT; port 0 is any free one

	// Tokens authenticate callers. If there are none, Addr must be on loopback, and a random token is written to
	// NAME.token next to Socket, readable only by this user.
	Tokens Tokens
	Socket *socket.Socket

	// AllowCleartext permits an Addr that other machines can reach, although the gateway has no TLS.
	AllowCleartext bool

	Clients int // limit on concurrent websockets and event streams; 0 means DefaultClients

	Hosts   []string // accepted host names, in addition to "localhost" and IP addresses
	Origins []string // accepted origins of web pages, such as https://app.example.org
}

var ErrTokenNeeded = errors.New("is reachable from other machines, so it requires a token")

var errCleartext = errors.New("other machines would send tokens and messages to it unencrypted; " +
	"bind it to 127.0.0.1 behind a local TLS proxy, or pass --http-behind-proxy if only a TLS proxy can reach its address")

// HTTPListener is the bound address of a gateway, with its access rules.
type HTTPListener struct {
	tcp     *net.TCPListener
	keyring keyring
	clients int
	socket  *socket.Socket // maintains the generated token's file; nil if tokens are configured
	hosts   []string
	origins []string
}

// ListenHTTP validates cfg and binds its address. Connections are not accepted until ServeHTTP is called.
func ListenHTTP(cfg HTTPConfig) (*HTTPListener, error) {
	host, _, err := net.SplitHostPort(cfg.Addr)
	if err != nil {
		return nil, fmt.Errorf("%q is not an address; use HOST:PORT, such as 127.0.0.1:8080", cfg.Addr)
	}
	l := &HTTPListener{clients: cmp.Or(cfg.Clients, DefaultClients)}
	l.hosts, err = cleanHosts(cfg.Hosts)
	if err != nil {
		return nil, err
	}
	l.origins, err = cleanOrigins(cfg.Origins)
	if err != nil {
		return nil, err
	}
	bound, err := net.Listen(family(host), cfg.Addr)
	if err != nil {
		return nil, err
	}
	l.tcp = bound.(*net.TCPListener)
	if _, err := cleanHosts([]string{host}); err == nil {
		l.hosts = append(l.hosts, strings.ToLower(host))
	}
	if err := l.setTokens(cfg); err != nil {
		_ = l.tcp.Close()
		return nil, err
	}
	return l, nil
}

// family returns the network to listen on. It restricts 0.0.0.0 to IPv4, because "tcp" would include IPv6, which a
// firewall may not cover.
func family(host string) string {
	if ip, err := netip.ParseAddr(host); err == nil && ip.Is4() {
		return "tcp4"
	}
	return "tcp"
}

func (l *HTTPListener) setTokens(cfg HTTPConfig) error {
	if err := cfg.checkExposure(l.tcp.Addr().(*net.TCPAddr).IP); err != nil {
		return err
	}
	if len(cfg.Tokens) == 0 {
		token := rand.Text()
		if err := cfg.Socket.KeepToken(token); err != nil {
			return fmt.Errorf("cannot write the token: %w", err)
		}
		l.socket, cfg.Tokens = cfg.Socket, Tokens{newSecret(token): rights.Program}
	}
	l.keyring.replace(cfg.Tokens)
	return nil
}

func (l *HTTPListener) Loopback() bool { return l.tcp.Addr().(*net.TCPAddr).IP.IsLoopback() }

func (l *HTTPListener) Info() api.Gateway {
	addr := l.tcp.Addr().(*net.TCPAddr).AddrPort()
	near := addr
	if addr.Addr().IsUnspecified() { // clients cannot connect to a wildcard address
		near = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), addr.Port())
	}
	info := api.Gateway{URL: "http://" + near.String(), Addr: addr.String()}
	if l.socket != nil {
		info.TokenFile = l.socket.TokenFile()
	}
	return info
}

// Close releases the address of a listener that was not passed to ServeHTTP.
func (l *HTTPListener) Close() error { return l.tcp.Close() }

// HTTPServer is the gateway: it serves the public routes of an Agent over TCP.
type HTTPServer struct {
	*base
	*HTTPListener
	conns   *connLimiter
	bodies  *budget
	queries requestBudget
	streams *budget
	tickets *tickets
	feeds   feeds

	once  sync.Once
	mu    sync.Mutex     // orders calls.Add before the start of Close
	calls sync.WaitGroup // calls in progress
}

// ServeHTTP starts serving a on l. The HTTPServer owns l.
func ServeHTTP(l *HTTPListener, a Backend, log *slog.Logger) *HTTPServer {
	files, _ := openfiles.Limit()
	clients := min(l.clients, clientsWithin(files))
	if clients < l.clients {
		log.Warn("the open file limit allows fewer clients than --http-clients; raise it with ulimit -n or LimitNOFILE", "files", files, "clients", clients)
	}
	return serveGateway(l, a, log, defaultLimits().withClients(clients))
}

func serveGateway(l *HTTPListener, a Backend, log *slog.Logger, lim limits) *HTTPServer {
	g := &HTTPServer{HTTPListener: l, bodies: newBudget(lim.bodies), queries: newRequestBudget(lim.queries), streams: newBudget(lim.streams), tickets: newTickets(lim.tickets, lim.ticket)}
	g.base = newBase(g, a, log, lim, maxHeader)
	g.conns = newConnLimiter(l.tcp, lim.conns, &g.stats)
	g.accept(g.conns)
	return g
}

func (g *HTTPServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := &apiCall{base: g.base, gateway: g, w: w, r: r}
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	c.extendWriteDeadline()
	// Set the deadline here, because net/http reads part of a body even if no handler does.
	if r.ContentLength != 0 {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(g.limits.body))
	}
	g.stats.requests.Add(1)
	if !g.enter() {
		g.writeFault(c, reject(api.CodeUnreachable, `the agent is shutting down; restart it with "parley agent"`))
		return
	}
	defer g.calls.Done()
	if err := g.guard(c); err != nil {
		g.writeFault(c, err)
	}
}

func (g *HTTPServer) writeFault(c *apiCall, err error) {
	f := c.fault(err, c.route.isMessage(), queryWording)
	h, status := c.w.Header(), httpStatus(err, f)
	if status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable {
		h.Set("Retry-After", "1")
	}
	// Close the connection to an unauthorized client, or to avoid reading the rest of a rejected body.
	if f.Code == api.CodeUnauthorized || f.Code == api.CodeForbidden || c.r.ContentLength != 0 && (isRejection(err) || f.Code == api.CodeTooLarge) {
		h.Set("Connection", "close")
	}
	g.log.Debug("HTTP gateway: call failed", "method", c.r.Method, "path", c.r.URL.Path, "from", c.r.RemoteAddr, "status", status, "code", f.Code)
	_ = c.respond(status, f.WithOutput())
}

func (g *HTTPServer) noteFault(f *api.Fault) *api.Fault {
	if f.Code == api.CodeBusy {
		g.stats.busy.Add(1)
	}
	if f.Code == api.CodeCanceled && g.isClosing() {
		f = f.Prefixed("the agent is shutting down: ")
		f.Code = api.CodeUnreachable
	}
	return f
}

// Close rejects new calls, gives those in progress half a second to finish, and closes the streams. It returns when all
// calls have returned, and may be called more than once.
func (g *HTTPServer) Close() (err error) {
	g.once.Do(func() {
		g.mu.Lock()
		close(g.closing)
		g.mu.Unlock()
		defer time.AfterFunc(g.limits.drain, g.stop).Stop()
		ctx, cancel := context.WithTimeout(context.Background(), g.limits.drain+g.limits.closeGrace)
		// Stop waiting as soon as all calls have returned. Shutdown alone would wait for connections that never send a
		// request, and would not wait for websockets.
		g.serving.Go(func() {
			g.calls.Wait()
			cancel()
		})
		err = g.http.Shutdown(ctx)
		if errors.Is(err, ctx.Err()) {
			err = nil
		}
		<-ctx.Done()
		g.stop()
		g.conns.closeAll()
		g.serving.Wait()
	})
	return err
}

func (g *HTTPServer) isClosing() bool {
	select {
	case <-g.closing:
		return true
	default:
		return false
	}
}

func (g *HTTPServer) enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isClosing() {
		return false
	}
	g.calls.Add(1)
	return true
}

// Check returns an error for settings that ListenHTTP would reject, without binding the address.
func (cfg HTTPConfig) Check() error {
	addr, err := net.ResolveTCPAddr("tcp", cfg.Addr)
	if err != nil {
		return fmt.Errorf("%w; use HOST:PORT, such as 127.0.0.1:8080", err)
	}
	if err := cfg.checkExposure(addr.IP); err != nil {
		return err
	}
	if _, err := cleanHosts(cfg.Hosts); err != nil {
		return err
	}
	_, err = cleanOrigins(cfg.Origins)
	return err
}

// checkExposure returns an error if the gateway may not listen on ip.
func (cfg HTTPConfig) checkExposure(ip net.IP) error {
	switch {
	case ip.IsLoopback():
		return nil
	case len(cfg.Tokens) == 0:
		return fmt.Errorf("%s %w", cfg.Addr, ErrTokenNeeded)
	case !cfg.AllowCleartext:
		return errCleartext
	}
	return nil
}
