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

// room is a transport of one's own: it connects those who name the same room of the
// house, in this process. The methods of a transport, its dialers, its listeners and its
// pipes are all that mangos, and so this package, wants of it.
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

// roomOptions are for those who have none.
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

// Accept is called again and again; mangos.ErrClosed ends that.
func (l *roomListener) Accept() (mangos.TranPipe, error) {
	select {
	case p := <-l.guests:
		return p, nil
	case <-l.closed:
		return nil, mangos.ErrClosed
	}
}

// Close leaves the pipes alone.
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

// Dial connects, and makes sure of what the other side speaks.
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

// roomPipe is one side of a connection. Its messages stay as they are, in order, and
// both sides end together.
type roomPipe struct {
	end *roomEnd
	in  <-chan *mangos.Message
	out chan<- *mangos.Message
}

type roomEnd struct {
	once   sync.Once
	closed chan struct{}
}

// Send takes the message when it returns nil. The receiver gets one of its own, header
// and body in one, as from a wire.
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

// A transport of your own implements four interfaces of mangos:
//
//   - Transport has the scheme, and makes listeners and dialers.
//   - TranListener listens once. Accept returns a pipe each time, and mangos.ErrClosed at the
//     end. Close leaves the pipes open.
//   - TranDialer dials once for each connection.
//   - TranPipe sends and receives whole messages in order.
//
// These rules are not in mangos' documentation:
//
//   - Check the peer's protocol against sock.Info() before Accept or Dial returns. On a wire it
//     is in the eight bytes of the SP handshake.
//   - Send owns the message only if it returns nil. Header and body arrive as one body. Deliver
//     a copy, because protocols share a message among pipes.
//   - Send may wait while the peer does not read. After Close on either side, Send and Recv
//     fail at once, also while they wait.
//   - Return mangos.ErrBadOption for unknown options. For OptionTLSConfig that makes a role
//     with Config.TLS reject the URL rather than send in the clear.
//   - OptionRemoteAddr (net.Addr) and OptionTLSConnState (tls.ConnectionState) are what
//     Inbound.Remote, Config.Identify and Config.Identity see.
//   - OptionMaxRecvSize is the limit for reading, including the SP header.
//   - The registry is global, and the last registration wins silently.
//
// The roles limit messages, queues and connections. The transport must bound its handshakes and
// dials; a pipe that arrives after its dial was given up is closed. Names lead to tcp and
// tls+tcp endpoints only.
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
	_, err = sp.DialPushConn(ctx, "room://kitchen", sp.Config{}) // there is a replier
	fmt.Println(err)
	// Output:
	// DINNER? <nil>
	// sp: dial room://cellar: connection refused
	// sp: dial room://kitchen: invalid or unsupported protocol
}
