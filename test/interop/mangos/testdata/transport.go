// Package tcp stands in mangos' own tests for the transport of that name, and is Parley's.
package tcp

import (
	"strings"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/transport"

	"github.com/parley-mesh/parley/sp"
)

const scheme = "tcp"

// Transport is Parley's, by the name that mangos' tests know.
var Transport parley

func init() { transport.RegisterTransport(Transport) }

type parley struct{}

func (parley) Scheme() string { return scheme }

func (parley) NewDialer(addr string, sock mangos.Socket) (mangos.TranDialer, error) {
	return ours().NewDialer(inner(addr), sock)
}

func (parley) NewListener(addr string, sock mangos.Socket) (mangos.TranListener, error) {
	l, err := ours().NewListener(inner(addr), sock)
	if err != nil {
		return nil, err
	}
	// TestScalability dials ten thousand times at once; we take fewer by default.
	if err := l.SetOption(sp.OptionConfig, sp.Config{MaxPipes: 20000, MaxPending: 20000}); err != nil {
		return nil, err
	}
	return &parleyListener{l}, nil
}

type parleyListener struct{ mangos.TranListener }

func (l *parleyListener) Address() string {
	return strings.TrimPrefix(l.TranListener.Address(), "parley+")
}

func ours() transport.Transport {
	sp.RegisterTransport()
	return transport.GetTransport("parley+" + scheme)
}

func inner(addr string) string {
	if strings.HasPrefix(addr, scheme+"://") {
		return "parley+" + addr
	}
	return addr
}
