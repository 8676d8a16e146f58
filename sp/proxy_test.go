package sp_test

import (
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// A proxy forwards TCP connections, and can reset them or drop their data.
type proxy struct {
	net.Listener
	to    string
	holed atomic.Bool // discards all data while set

	mu    sync.Mutex
	conns map[net.Conn]bool
	wg    sync.WaitGroup
}

// newProxy returns a proxy that forwards to url.
func newProxy(t testing.TB, url string) *proxy {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{Listener: ln, to: strings.TrimPrefix(url, "tcp://"), conns: make(map[net.Conn]bool)}
	p.wg.Go(p.accept)
	t.Cleanup(p.stop)
	return p
}

func (p *proxy) url() string { return "tcp://" + p.Addr().String() }

func (p *proxy) accept() {
	for {
		near, err := p.Accept()
		if err != nil {
			return
		}
		far, err := net.Dial("tcp", p.to)
		if err != nil {
			_ = near.Close()
			continue
		}
		p.mu.Lock()
		p.conns[near], p.conns[far] = true, true
		p.mu.Unlock()
		var both sync.WaitGroup
		both.Go(func() { p.forward(far, near) })
		both.Go(func() { p.forward(near, far) })
		p.wg.Go(func() {
			both.Wait()
			p.mu.Lock()
			delete(p.conns, near)
			delete(p.conns, far)
			p.mu.Unlock()
			_, _ = near.Close(), far.Close()
		})
	}
}

func (p *proxy) forward(to, from net.Conn) {
	b := make([]byte, 16<<10)
	for {
		n, err := from.Read(b)
		if p.holed.Load() {
			if err != nil { // the close is not forwarded either
				return
			}
			continue
		}
		if err == nil {
			_, err = to.Write(b[:n])
		}
		if err == io.EOF {
			_ = to.(*net.TCPConn).CloseWrite()
			return
		}
		if err != nil {
			_ = to.Close()
			return
		}
	}
}

// reset breaks all connections.
func (p *proxy) reset() { p.resetAndHold(func() {}) }

// resetAndHold is like reset, but blocks new connections until wait returns.
func (p *proxy) resetAndHold(wait func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		_ = c.(*net.TCPConn).SetLinger(0)
		_ = c.Close()
	}
	wait()
}

func (p *proxy) stop() {
	_ = p.Close()
	p.reset()
	p.wg.Wait()
}
