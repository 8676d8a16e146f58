package main

import (
	"crypto/tls"
	"strings"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/sp"
	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/pull"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/sub"
	_ "go.nanomsg.org/mangos/v3/transport/tcp"
	_ "go.nanomsg.org/mangos/v3/transport/tlstcp"
)

// mangosPeer is mangos as it comes, over its own tcp transport or over ours: its messages
// are pooled and not copied, and requests have a context for each caller on both sides.
type mangosPeer struct {
	scheme   string
	identity *identity.Identity // for tls+tcp
}

// options are those of a listener or dialer.
func (p mangosPeer) options() (map[string]any, error) {
	if p.identity == nil {
		return nil, nil
	}
	cfg := p.identity.TLS()
	cert, err := cfg.GetCertificate(nil)
	if err != nil {
		return nil, err
	}
	cfg.Certificates = []tls.Certificate{*cert} // its listener asks for them
	return map[string]any{mangos.OptionTLSConfig: cfg}, nil
}

func (p mangosPeer) receive(t task, s *sink) (string, error) {
	if t.kind == oneWay {
		sock, err := pull.NewSocket()
		if err != nil {
			return "", err
		}
		addr, err := p.listen(sock)
		if err != nil {
			return "", err
		}
		go func() {
			for {
				m, err := sock.RecvMsg()
				if err != nil {
					return
				}
				s.take(m.Body)
				m.Free()
			}
		}()
		return addr, nil
	}
	sock, err := rep.NewSocket()
	if err != nil {
		return "", err
	}
	for range t.outstanding {
		ctx, err := sock.OpenContext()
		if err != nil {
			return "", err
		}
		go func() {
			for {
				m, err := ctx.RecvMsg()
				if err != nil {
					return
				}
				if ctx.SendMsg(m) != nil {
					m.Free()
				}
			}
		}()
	}
	return p.listen(sock)
}

func (p mangosPeer) listen(sock mangos.Socket) (string, error) {
	sp.RegisterTransport()
	o, err := p.options()
	if err != nil {
		return "", err
	}
	l, err := sock.NewListener(p.scheme+"://127.0.0.1:0", o)
	if err != nil {
		return "", err
	}
	if err := l.Listen(); err != nil {
		return "", err
	}
	return l.Address(), nil
}

func (p mangosPeer) connect(t task) (sender, error) {
	open := req.NewSocket
	if t.kind == oneWay {
		open = push.NewSocket
	}
	sock, err := open()
	if err != nil {
		return nil, err
	}
	sp.RegisterTransport()
	o, err := p.options()
	if err != nil {
		return nil, err
	}
	for addr := range strings.SplitSeq(t.receiver, ",") {
		if err := sock.DialOptions(addr, o); err != nil {
			return nil, err
		}
	}
	return mangosSender{sock}, nil
}

type mangosSender struct{ mangos.Socket }

func mangosMessage(body []byte) *mangos.Message {
	m := mangos.NewMessage(len(body))
	m.Body = append(m.Body, body...)
	return m
}

func (s mangosSender) caller() (roundTrip, error) {
	ctx, err := s.OpenContext()
	if err != nil {
		return nil, err
	}
	var last *mangos.Message
	return func(body []byte) ([]byte, error) {
		if last != nil {
			last.Free()
			last = nil
		}
		if err := ctx.SendMsg(mangosMessage(body)); err != nil {
			return nil, err
		}
		if last, err = ctx.RecvMsg(); err != nil {
			last = nil
			return nil, err
		}
		return last.Body, nil
	}, nil
}

func (s mangosSender) push(body []byte) error { return s.SendMsg(mangosMessage(body)) }
func (s mangosSender) flush() error           { return nil }
func (s mangosSender) close()                 { s.Close() }

// queue is how many messages a publisher or subscriber may hold for a connection.
func (mangosPeer) queue(sock mangos.Socket, option string, t task) error {
	if t.kind == fanoutFree { // where the default is what is to be seen
		return nil
	}
	return sock.SetOption(option, 2*t.ahead())
}

func (p mangosPeer) publish(t task) (string, publisher, error) {
	sock, err := pub.NewSocket()
	if err != nil {
		return "", nil, err
	}
	if err := p.queue(sock, mangos.OptionWriteQLen, t); err != nil {
		return "", nil, err
	}
	addr, err := p.listen(sock)
	return addr, mangosPublisher{mangosSender{sock}}, err
}

type mangosPublisher struct{ mangosSender }

func (p mangosPublisher) publish(body []byte) error { return p.push(body) }

func (p mangosPeer) subscribe(t task, takers []*taker) error {
	sp.RegisterTransport()
	for _, k := range takers {
		sock, err := sub.NewSocket()
		if err != nil {
			return err
		}
		if err := p.queue(sock, mangos.OptionReadQLen, t); err != nil {
			return err
		}
		if err := sock.SetOption(mangos.OptionSubscribe, ""); err != nil {
			return err
		}
		if err := sock.Dial(t.receiver); err != nil {
			return err
		}
		go func() {
			for {
				m, err := sock.RecvMsg()
				if err != nil {
					return
				}
				k.take(m.Body)
				m.Free()
			}
		}()
	}
	return nil
}
