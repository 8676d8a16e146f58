package server

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

// Paths of the health checks. They accept any host name, since load balancers send their own.
const (
	PathLive  = "/livez"
	PathReady = "/readyz"
)

// monitorTimeout limits reading a request and writing its response. After that, the connection is closed.
const monitorTimeout = 30 * time.Second

// Monitor is an agent's read-only HTTP port. It has no token.
type Monitor struct {
	listener HTTPListener
	handler  http.Handler
	base     *base // nil before Serve
}

// ListenMonitor binds addr, which is HOST:PORT, or a port alone for loopback. A request's Host header must be an IP
// address, localhost, HOST, this machine's host name, or one of hosts.
func ListenMonitor(addr string, hosts []string) (*Monitor, error) {
	host, port, err := monitorAddr(addr)
	if err != nil {
		return nil, err
	}
	hosts, err = cleanHosts(hosts)
	if err != nil {
		return nil, err
	}
	if machine, err := os.Hostname(); err == nil {
		hosts = append(hosts, strings.ToLower(machine))
	}
	bound, err := net.Listen(family(host), net.JoinHostPort(host, port))
	if err != nil {
		return nil, err
	}
	return &Monitor{listener: HTTPListener{tcp: bound.(*net.TCPListener), hosts: append(hosts, strings.ToLower(host))}}, nil
}

// CheckMonitor returns an error for settings that ListenMonitor would reject, without binding the address.
func CheckMonitor(addr string, hosts []string) error {
	_, _, err := monitorAddr(addr)
	if err == nil {
		_, err = cleanHosts(hosts)
	}
	return err
}

func monitorAddr(addr string) (host, port string, err error) {
	if digits(addr) {
		addr = ":" + addr
	}
	host, port, err = net.SplitHostPort(addr)
	if err != nil || !digits(port) {
		return "", "", fmt.Errorf("%q is not an address; use a port, such as 7949, or HOST:PORT", addr)
	}
	return cmp.Or(host, "127.0.0.1"), port, nil
}

// URL returns the URL at which this machine can open the page, or "" for a nil Monitor.
func (m *Monitor) URL() string {
	if m == nil {
		return ""
	}
	return m.listener.Info().URL
}

func (m *Monitor) Serve(h http.Handler, log *slog.Logger) {
	m.handler = h
	m.base = newBase(http.HandlerFunc(m.guard), nil, log, defaultLimits(), maxHeader)
	m.base.http.ReadTimeout, m.base.http.WriteTimeout = monitorTimeout, monitorTimeout
	m.base.accept(newConnLimiter(m.listener.tcp, m.base.limits.conns, &m.base.stats))
	if !m.listener.Loopback() {
		log.Info("other machines can read the monitor: names, addresses, topics and counters", "addr", m.listener.tcp.Addr().String())
	}
}

func (m *Monitor) guard(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	switch {
	case r.URL.Path != PathLive && r.URL.Path != PathReady && !hostAllowed(r.Host, m.listener.hosts):
		m.base.stats.hostRefused.Add(1)
		http.Error(w, fmt.Sprintf("the host %.100q is not this agent's name; use its address, or allow the name with --monitor-host", r.Host), http.StatusForbidden)
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "the monitor is read-only; enable the gateway with --http", http.StatusMethodNotAllowed)
	default:
		m.handler.ServeHTTP(w, r)
	}
}

func (m *Monitor) Rejected() uint64 {
	return m.base.stats.connectionsRefused.Load() + m.base.stats.hostRefused.Load()
}

// Close releases the port and cuts off the requests in progress. It does nothing for a nil Monitor.
func (m *Monitor) Close() {
	if m == nil {
		return
	}
	_ = m.listener.Close()
	if m.base != nil {
		m.base.stop()
		_ = m.base.http.Close() // it would only report that the listener is already closed
		m.base.serving.Wait()
	}
}
