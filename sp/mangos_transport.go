package sp

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/transport"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Scheme and SchemeTLS are the names of this package's transports in mangos' registry. They differ from mangos' own
// schemes, so that a program can use both. The roles in this package accept and report tcp:// and tls+tcp:// instead.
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

// register registers the transports. It is not an init function, so that merely importing this package has no side
// effects.
var register = sync.OnceFunc(func() {
	transport.RegisterTransport(tran{Scheme, false})
	transport.RegisterTransport(tran{SchemeTLS, true})
})

// tran is the mangos transport for this package's TCP and TLS connections. It has the same wire format as mangos' own
// transports, and adds timeouts, limits and statistics.
type tran struct {
	scheme string
	secure bool
}

func (t tran) Scheme() string { return t.scheme }

func (t tran) NewDialer(addr string, sock mangos.Socket) (mangos.TranDialer, error) {
	hostport, err := transport.StripScheme(t, addr)
	if err != nil {
		return nil, err
	}
	return &mangosDialer{sock: sock, secure: t.secure, hostport: hostport}, nil
}

func (t tran) NewListener(addr string, sock mangos.Socket) (mangos.TranListener, error) {
	hostport, err := transport.StripScheme(t, addr)
	if err != nil {
		return nil, err
	}
	return newMangosListener(sock, t.secure, addr, hostport), nil
}

type mangosPipe struct{ *pipe }

// Recv returns the next message. The mangos protocol closes the pipe at the first error.
func (p mangosPipe) Recv() (*mangos.Message, error) {
	b, _, err := p.in.Next()
	if err != nil {
		return nil, p.fail(err)
	}
	m := mangos.NewMessage(len(b))
	m.Body = append(m.Body, b...)
	return m, nil
}

// Send queues a message, and blocks only while the queue is full, so that several messages can share one write.
func (p mangosPipe) Send(m *mangos.Message) error {
	if _, err := p.out.Send(context.Background(), time.Time{}, stream.Streaming, m.Header, m.Body); err != nil {
		return p.fail(err)
	}
	m.Free() // do not modify m, because mangos' protocols share a message between pipes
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

// Close first writes the queued messages, because the protocol considers them sent.
func (p mangosPipe) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), lingerTime)
	defer cancel()
	_ = p.out.Drain(ctx)
	return p.pipe.Close()
}

const optOnClose = "PARLEY-ON-CLOSE"

// onSocketClose arranges for f to be called when sock or the returned listener is closed. mangos notifies only
// listeners when a socket closes, so this creates a listener that never listens.
func onSocketClose(sock mangos.Socket, f func()) (mangos.Listener, error) {
	register()
	return sock.NewListener(Scheme+"://", map[string]any{optOnClose: f})
}

type mangosDialer struct {
	options
	hostport string
	watch    sync.Once
	ctx      context.Context // canceled when the socket is closed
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
		return nil, mangos.ErrClosed // stops mangos from redialing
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

// Options for mangos sockets; see [RegisterTransport]. The roles do not need them.
const (
	// OptionConfig sets a [Config] on a mangos listener or dialer. The message size limit is still set by
	// mangos' OptionMaxRecvSize, and fields that apply to this package's roles have no effect.
	OptionConfig = "PARLEY-CONFIG"
	// OptionStats is a read-only option that holds the [Stats] of a mangos listener or dialer.
	OptionStats = "PARLEY-STATS"
	// OptionPeerName is a read-only string option that holds the authenticated name of a mangos pipe's peer.
	OptionPeerName = "PARLEY-PEER-NAME"
)

type options struct {
	sock    mangos.Socket
	secure  bool   // TLS is required
	names   *names // set if the address is a service name; TLS is then used if it is configured
	active  atomic.Pointer[listener]
	onClose func()
	stats   counters

	mu        sync.Mutex
	cfg       Config
	dir       Directory
	maxRecv   int
	aliveTime time.Duration // idle time before the first keep-alive probe; 0 for the default, negative to disable
	log       *ratelog.Log
}

// directoryLocked returns the Directory in which to resolve the name. The caller holds mu.
func (o *options) directoryLocked() (Directory, error) {
	if dir := cmp.Or(o.dir, *cmp.Or(o.names.dir.Load(), &o.dir)); dir != nil {
		return dir, nil
	}
	return nil, fmt.Errorf("%w: scheme %s no longer has a directory", ErrClosed, o.names.scheme)
}

// useDirectory returns the Directory for the name, and adopts the Directory's identity. offered is the name that a
// listener offers, or "" for a dialer.
func (o *options) useDirectory(offered string) (dir Directory, secure bool, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	dir, err = o.directoryLocked()
	if err == nil {
		o.cfg = o.cfg.withNodeOf(dir)
	}
	o.cfg.offered = offered
	return dir, o.cfg.TLS != nil || o.cfg.Identity != nil, err
}

func assign[T any](to *T, value any) error {
	v, ok := value.(T)
	if !ok {
		return mangos.ErrBadValue
	}
	*to = v
	return nil
}

func (o *options) settings() (*settings, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	cfg, err := o.cfg.normalized()
	if err != nil {
		return nil, err
	}
	switch {
	case !o.secure && o.names == nil:
		cfg.TLS = nil
	case cfg.TLS == nil && o.secure:
		return nil, mangos.ErrTLSNoConfig
	}
	if o.log == nil {
		o.log = ratelog.New(cfg.Logger)
	}
	max := o.maxRecv
	if max <= 0 || max > HardMaxMessage {
		max = HardMaxMessage
	}
	set := newSettings(cfg, wire.Protocol(o.sock.Info()), max, &o.stats, o.log)
	set.backPressure = true // mangos protocols such as PUSH rely on backpressure
	switch {
	case o.aliveTime < 0:
		set.keepAlive = net.KeepAliveConfig{}
	case o.aliveTime > 0:
		set.keepAlive.Idle = o.aliveTime
	}
	return set, nil
}

func (o *options) SetOption(name string, value any) (err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case name == OptionConfig:
		earlier := o.cfg.TLS
		err = assign(&o.cfg, value)
		o.cfg.TLS = cmp.Or(o.cfg.TLS, earlier)
		return err
	case name == OptionDirectory && o.names != nil:
		return assign(&o.dir, value)
	case name == optOnClose:
		return assign(&o.onClose, value)
	case name == mangos.OptionTLSConfig && (o.secure || o.names != nil):
		return assign(&o.cfg.TLS, value)
	case name == mangos.OptionMaxRecvSize:
		return assign(&o.maxRecv, value)
	case name == mangos.OptionKeepAlive:
		var on bool
		if err = assign(&on, value); on {
			o.aliveTime = 0
		} else if err == nil {
			o.aliveTime = -1
		}
		return err
	case name == mangos.OptionKeepAliveTime:
		return assign(&o.aliveTime, value)
	case name == mangos.OptionNoDelay: // always on, as with mangos' own transports
		return assign(new(bool), value)
	}
	return mangos.ErrBadOption
}

func (o *options) GetOption(name string) (any, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch active := o.active.Load(); name {
	case OptionStats:
		st := o.stats.snapshot()
		if active != nil {
			st.Pipes, st.Pending = active.slots.Count()
		}
		return st, nil
	case OptionDirectory:
		if o.names != nil {
			return o.directoryLocked()
		}
	case mangos.OptionLocalAddr:
		if active != nil {
			return active.ln.Addr(), nil
		}
	case mangos.OptionMaxRecvSize:
		return o.maxRecv, nil
	case mangos.OptionTLSConfig:
		if o.secure || o.names != nil {
			return o.cfg.TLS, nil
		}
	case mangos.OptionKeepAlive:
		return o.aliveTime >= 0, nil
	case mangos.OptionKeepAliveTime:
		return o.aliveTime, nil
	case mangos.OptionNoDelay:
		return true, nil
	}
	return nil, mangos.ErrBadOption
}
