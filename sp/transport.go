package sp

import (
	"context"
	"strings"
	"sync"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/transport"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
)

// Scheme and SchemeTLS are the names of this package's transports in mangos' registry. The registry is global,
// so they differ from mangos' own schemes, which the program may also use. The roles in this package accept
// and report tcp:// and tls+tcp:// instead.
const (
	Scheme    = "parley+tcp"
	SchemeTLS = "parley+tls+tcp"
)

// RegisterTransport registers [Scheme] and [SchemeTLS] with mangos, so that any mangos socket in this process
// can listen on and dial parley+tcp://host:port. It may be called more than once. The roles in this package
// call it automatically.
//
// Such sockets use the limits of the zero [Config], unless one is set with [OptionConfig]. Listeners and
// dialers support the mangos options OptionMaxRecvSize, OptionTLSConfig, OptionKeepAlive and
// OptionKeepAliveTime. An OptionMaxRecvSize of 0 or above [HardMaxMessage] means HardMaxMessage. OptionNoDelay
// is accepted but is always on.
//
// Closing the socket cancels its pending handshakes and dials. Closing only a mangos dialer does not, because
// mangos does not notify the transport. Such a dial finishes within 10 s plus Config.HandshakeTimeout.
//
// The transport differs from mangos' TCP transport in two ways. A listener accepts at most [Config].MaxPipes
// connections. A dial to a peer with a different protocol fails with [ErrHandshake], which identifies that
// protocol, instead of mangos.ErrBadProto.
func RegisterTransport() { register() }

// register does not happen in an init, so that importing this package alone changes
// nothing.
var register = sync.OnceFunc(func() {
	transport.RegisterTransport(tran{Scheme, false})
	transport.RegisterTransport(tran{SchemeTLS, true})
})

// tran is mangos' view of this package: TCP with the deadlines, caps and counts that
// its stock transports lack, and the same bytes on the wire.
type tran struct {
	scheme string
	secure bool // with TLS
}

func (t tran) Scheme() string { return t.scheme }

func (t tran) NewDialer(addr string, sock mangos.Socket) (mangos.TranDialer, error) {
	hostport, err := transport.StripScheme(t, addr)
	if err != nil {
		return nil, err
	}
	return &mangosDialer{options: options{sock: sock, secure: t.secure}, hostport: hostport}, nil
}

func (t tran) NewListener(addr string, sock mangos.Socket) (mangos.TranListener, error) {
	hostport, err := transport.StripScheme(t, addr)
	if err != nil {
		return nil, err
	}
	return newMangosListener(sock, t.secure, addr, hostport), nil
}

// mangosPipe is a pipe for mangos' protocols.
type mangosPipe struct{ *pipe }

// Recv returns the next message, for a protocol of mangos, which closes the pipe at
// the first error.
func (p mangosPipe) Recv() (*mangos.Message, error) {
	b, _, err := p.in.Next()
	if err != nil {
		return nil, p.fail(err)
	}
	m := mangos.NewMessage(len(b))
	m.Body = append(m.Body, b...)
	return m, nil
}

// Send queues a message, waiting only while the queue is full, so that several leave in one write.
func (p mangosPipe) Send(m *mangos.Message) error {
	if _, err := p.out.Send(context.Background(), time.Time{}, stream.Streaming, m.Header, m.Body); err != nil {
		return p.fail(err)
	}
	m.Free() // and no more: stock protocols share a message among pipes
	return nil
}

func (p mangosPipe) GetOption(name string) (any, error) {
	switch name {
	case mangos.OptionRemoteAddr:
		return p.conn.RemoteAddr(), nil
	case mangos.OptionLocalAddr:
		return p.conn.LocalAddr(), nil
	case mangos.OptionMaxRecvSize:
		return p.set.maxFrame, nil
	case mangos.OptionTLSConnState:
		if p.peer.tls != nil {
			return *p.peer.tls, nil
		}
	case OptionPeerName:
		return p.peer.name, nil
	}
	return nil, mangos.ErrBadProperty
}

// Close writes the queued messages first, which the protocol regards as sent.
func (p mangosPipe) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), lingerTime)
	defer cancel()
	_ = p.out.Drain(ctx)
	return p.pipe.Close()
}

// optOnClose is a listener's private option: a function for Close to call.
const optOnClose = "PARLEY-ON-CLOSE"

// onSocketClose calls f when sock or the result is closed. mangos reports a socket's end to
// listeners only, so the result is one that never listens.
func onSocketClose(sock mangos.Socket, f func()) (mangos.Listener, error) {
	register()
	return sock.NewListener(Scheme+"://", map[string]any{optOnClose: f})
}

type mangosDialer struct {
	options
	hostport string
	watch    sync.Once
	ctx      context.Context // ends with the socket
}

func (d *mangosDialer) Dial() (mangos.TranPipe, error) {
	set, err := d.settings()
	if err != nil {
		return nil, err
	}
	d.watch.Do(func() {
		var cancel func()
		d.ctx, cancel = context.WithCancel(context.Background())
		if _, err := onSocketClose(d.sock, cancel); err != nil {
			cancel()
		}
	})
	p, err := set.connect(d.ctx, address{rest: d.hostport})
	switch {
	case d.ctx.Err() != nil:
		if err == nil {
			_ = p.Close()
		}
		return nil, mangos.ErrClosed // the core dials no more
	case err != nil:
		return nil, err
	}
	return mangosPipe{p}, nil
}

type mangosListener struct {
	options
	url, hostport string
	ready         chan *pipe
	closed        chan struct{}
}

func newMangosListener(sock mangos.Socket, secure bool, url, hostport string) *mangosListener {
	return &mangosListener{options{sock: sock, secure: secure}, url, hostport, make(chan *pipe), make(chan struct{})}
}

func (l *mangosListener) Listen() error {
	set, err := l.settings()
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if await.IsClosed(l.closed) {
		return mangos.ErrClosed
	}
	ln, err := set.listenTCP(address{rest: strings.TrimPrefix(l.hostport, "*")})
	if err != nil {
		return err
	}
	l.active.Store(serve(ln, set, func(p *pipe) {
		select {
		case l.ready <- p:
		case <-l.closed:
			_ = p.Close()
		}
	}))
	return nil
}

func (l *mangosListener) Accept() (mangos.TranPipe, error) {
	if l.active.Load() != nil && !await.IsClosed(l.closed) {
		select {
		case p := <-l.ready:
			return mangosPipe{p}, nil
		case <-l.closed:
		}
	}
	return nil, mangos.ErrClosed
}

func (l *mangosListener) Close() error {
	l.mu.Lock()
	if !await.IsClosed(l.closed) {
		close(l.closed)
	}
	l.mu.Unlock()
	if l.onClose != nil {
		l.onClose()
	}
	if active := l.active.Load(); active != nil {
		active.close()
	}
	return nil
}

func (l *mangosListener) Address() string {
	if active := l.active.Load(); active != nil && l.names == nil {
		return "parley+" + active.url
	}
	return l.url
}
