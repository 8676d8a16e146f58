package sp_test

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/transport"

	"github.com/parley-mesh/parley/sp"
)

// room is a custom in-process transport that connects sockets that use the same room name. mangos, and therefore
// this package, requires only the methods of the transport and of its dialers, listeners and pipes.
type room struct {
	mu    sync.Mutex
	hosts map[string]*roomListener // by room
}

func (*room) Scheme() string { return "room" }

func (r *room) NewDialer(url string, sock mangos.Socket) (mangos.TranDialer, error) {
	name, err := transport.StripScheme(r, url)
	return &roomDialer{house: r, name: name, info: sock.Info()}, err
}

func (r *room) NewListener(url string, sock mangos.Socket) (mangos.TranListener, error) {
	name, err := transport.StripScheme(r, url)
	return &roomListener{
		house: r, name: name, info: sock.Info(),
		guests: make(chan *roomPipe), closed: make(chan struct{}),
	}, err
}

// roomOptions implements the option methods for types that have no options.
type roomOptions struct{}

func (roomOptions) SetOption(string, any) error   { return mangos.ErrBadOption }
func (roomOptions) GetOption(string) (any, error) { return nil, mangos.ErrBadOption }

type roomListener struct {
	roomOptions
	house  *room
	name   string
	info   mangos.ProtocolInfo
	guests chan *roomPipe
	once   sync.Once
	closed chan struct{}
}

func (l *roomListener) Address() string { return "room://" + l.name }

func (l *roomListener) Listen() error {
	l.house.mu.Lock()
	defer l.house.mu.Unlock()
	if l.house.hosts[l.name] != nil {
		return mangos.ErrAddrInUse
	}
	l.house.hosts[l.name] = l
	return nil
}

// Accept is called repeatedly until it returns mangos.ErrClosed.
func (l *roomListener) Accept() (mangos.TranPipe, error) {
	select {
	case p := <-l.guests:
		return p, nil
	case <-l.closed:
		return nil, mangos.ErrClosed
	}
}

// Close leaves accepted pipes open.
func (l *roomListener) Close() error {
	l.once.Do(func() {
		close(l.closed)
		l.house.mu.Lock()
		defer l.house.mu.Unlock()
		if l.house.hosts[l.name] == l {
			delete(l.house.hosts, l.name)
		}
	})
	return nil
}

type roomDialer struct {
	roomOptions
	house *room
	name  string
	info  mangos.ProtocolInfo
}

// Dial connects and checks the other side's protocol.
func (d *roomDialer) Dial() (mangos.TranPipe, error) {
	d.house.mu.Lock()
	host := d.house.hosts[d.name]
	d.house.mu.Unlock()
	switch {
	case host == nil:
		return nil, mangos.ErrConnRefused
	case host.info.Self != d.info.Peer:
		return nil, mangos.ErrBadProto
	}
	end := &roomEnd{closed: make(chan struct{})}
	to, fro := make(chan *mangos.Message), make(chan *mangos.Message)
	select {
	case host.guests <- &roomPipe{end: end, in: to, out: fro}:
		return &roomPipe{end: end, in: fro, out: to}, nil
	case <-host.closed:
		return nil, mangos.ErrConnRefused
	}
}

// roomPipe is one side of a connection. It delivers messages unchanged and in order, and closing either side
// closes both.
type roomPipe struct {
	end *roomEnd
	in  <-chan *mangos.Message
	out chan<- *mangos.Message
}

type roomEnd struct {
	once   sync.Once
	closed chan struct{}
}

// Send takes ownership of the message if it returns nil. The receiver gets a copy with the header and body joined,
// as it would from a network connection.
func (p *roomPipe) Send(m *mangos.Message) error {
	sent := mangos.NewMessage(len(m.Header) + len(m.Body))
	sent.Body = append(append(sent.Body, m.Header...), m.Body...)
	select {
	case p.out <- sent:
		m.Free()
		return nil
	case <-p.end.closed:
		sent.Free()
		return mangos.ErrClosed
	}
}

func (p *roomPipe) Recv() (*mangos.Message, error) {
	select {
	case m := <-p.in:
		return m, nil
	case <-p.end.closed:
		return nil, mangos.ErrClosed
	}
}

func (p *roomPipe) Close() error {
	p.end.once.Do(func() { close(p.end.closed) })
	return nil
}

func (*roomPipe) GetOption(string) (any, error) { return nil, mangos.ErrBadOption }

// A custom transport implements four mangos interfaces:
//
//   - Transport provides the scheme, and creates listeners and dialers.
//   - TranListener listens once. Accept returns one pipe per call, and mangos.ErrClosed after Close. Close leaves
//     the pipes open.
//   - TranDialer dials once for each connection.
//   - TranPipe sends and receives whole messages in order.
//
// These rules are not in mangos' documentation:
//
//   - Check the peer's protocol against sock.Info() before Accept or Dial returns. On a wire it
//     is in the eight bytes of the SP handshake.
//   - Send owns the message only if it returns nil. Header and body arrive as one body. Deliver
//     a copy, because protocols share a message among pipes.
//   - Send may block while the peer is not reading. After Close on either side, Send and Recv must fail
//     immediately, including calls that are blocked.
//   - Return mangos.ErrBadOption for unknown options. For OptionTLSConfig that makes a role
//     with Config.TLS reject the URL rather than send in the clear.
//   - OptionRemoteAddr (net.Addr) and OptionTLSConnState (tls.ConnectionState) are what
//     Inbound.Remote, Config.Identify and Config.Identity see.
//   - OptionMaxRecvSize is the limit for reading, including the SP header.
//   - The registry is global, and the last registration wins silently.
//
// The roles limit messages, queues and connections, but the transport must limit its own handshakes and dials. A
// pipe that arrives after its dial was abandoned is closed. Service names resolve only to tcp and tls+tcp
// endpoints.
func Example_transport() {
	transport.RegisterTransport(&room{hosts: make(map[string]*roomListener)})

	upper := func(_ context.Context, in sp.Inbound) []byte { return bytes.ToUpper(in.Body) }
	rep, err := sp.ListenReplier("room://kitchen", upper, sp.Config{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer rep.Close()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	req, err := sp.DialRequestConn(ctx, "room://kitchen", sp.Config{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer req.Close()
	reply, err := req.Request(ctx, []byte("dinner?"))
	fmt.Println(string(reply), err)

	_, err = sp.DialRequestConn(ctx, "room://cellar", sp.Config{})
	fmt.Println(err)
	_, err = sp.DialPushConn(ctx, "room://kitchen", sp.Config{}) // the listener is a replier, not a puller
	fmt.Println(err)
	// Output:
	// DINNER? <nil>
	// sp: dial room://cellar: connection refused
	// sp: dial room://kitchen: invalid or unsupported protocol
}
