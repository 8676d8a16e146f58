package main

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/rpc"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// A Station is a process of this program on one host. It sends or receives with Parley, NATS and plain TCP.
//
// The laboratory calls its methods over standard input and output, which do not cross the link.
// It works in the bed's directory, and ends by being killed.
type Station struct {
	node *parley.Node
	nats *nats.Conn
	peer string // the receiver of streams

	messages, bytes atomic.Int64 // that have arrived
	failure         atomic.Pointer[error]
}

const (
	stationArgument = "station"
	none            = 0 // the argument of methods that need none

	fileName = "file"
	tcpPort  = ":5001"
	filePort = ":5002"
	natsPort = 4222

	slots   = 4 // of the worker
	jobTime = 10 * time.Millisecond
)

type pipes struct {
	io.Reader
	io.WriteCloser
}

func runStation() {
	if err := rpc.Register(new(Station)); err != nil {
		log.Fatal(err)
	}
	rpc.ServeConn(pipes{os.Stdin, os.Stdout})
}

// Count is what has arrived at a station until Time.
type Count struct {
	Messages, Bytes int64
	Time            time.Time
}

func (s *Station) Count(_ int, c *Count) error {
	*c = Count{s.messages.Load(), s.bytes.Load(), time.Now()}
	return nil
}

// counter counts each write as a message that has arrived.
type counter struct{ *Station }

func (c counter) Write(b []byte) (int, error) {
	c.arrived(b)
	return len(b), nil
}

func (s *Station) arrived(body []byte) {
	s.messages.Add(1)
	s.bytes.Add(int64(len(body)))
}

type NodeOptions struct {
	Host    int
	Profile cluster.Profile
}

// StartNode starts a secured node with the library's defaults. The one at far is the seed, the subscriber and the worker.
func (s *Station) StartNode(o NodeOptions, _ *time.Duration) error {
	mux, err := s.routes()
	if err != nil {
		return err
	}
	name := hostNames[o.Host]
	cfg := parley.Config{
		Identity: name,
		DataDir:  name + ".data",
		Bind:     gossipAddress(o.Host),
		Handler:  mux,
		Cluster:  cluster.Config{Profile: o.Profile},
		Outbox:   outbox.Config{MaxBytes: 64 << 20},
	}
	if o.Host != far {
		cfg.Seeds = []string{gossipAddress(far)}
	}
	s.node, err = parley.Start(cfg)
	if err != nil {
		return err
	}
	if o.Host == far {
		_, err := s.node.Topics.Subscribe("count", func(_ context.Context, m pubsub.Message) error {
			s.arrived(m.Body)
			return nil
		})
		if err := errors.Join(err, s.node.Enter("workers")); err != nil {
			return err
		}
	}
	if err := s.node.Join(context.Background()); err != nil {
		return err
	}
	return s.SetPeer(far, nil)
}

// SetPeer makes the node of a host the receiver of streams, and waits until it is known.
func (s *Station) SetPeer(host int, _ *time.Duration) error {
	s.peer = hostNames[host]
	return s.node.Cluster.WaitForNode(context.Background(), s.peer)
}

func (s *Station) routes() (*unicast.Mux, error) {
	count := func(_ context.Context, m unicast.Message) ([]byte, error) {
		s.arrived(m.Body)
		return nil, nil
	}
	job := func(ctx context.Context, m unicast.Message) ([]byte, error) {
		time.Sleep(jobTime)
		return count(ctx, m)
	}
	stream := func(ctx context.Context, stream *unicast.Stream) error {
		_, err := io.Copy(counter{s}, stream.Reader(ctx))
		return err
	}
	mux := unicast.NewMux()
	return mux, errors.Join(
		mux.Func("probe", func(context.Context, unicast.Message) ([]byte, error) { return nil, nil }),
		mux.Func("count", count),
		mux.Route("job", unicast.Limit(slots, unicast.HandlerFunc(job))),
		mux.RouteStream("count", unicast.StreamHandlerFunc(stream)),
	)
}

// ServeTCP counts the bytes that arrive at one port, and writes those at another to a file.
func (s *Station) ServeTCP(int, *time.Duration) error {
	return errors.Join(
		serve(tcpPort, func(conn net.Conn) error {
			_, err := io.Copy(counter{s}, conn)
			return err
		}),
		serve(filePort, func(conn net.Conn) error {
			f, err := os.Create(filepath.Join("incoming", fileName))
			if err != nil {
				return err
			}
			_, err = io.Copy(f, conn)
			return errors.Join(err, f.Close())
		}),
	)
}

// serve handles one connection after another.
func serve(port string, handle func(net.Conn) error) error {
	l, err := net.Listen("tcp", port)
	if err != nil {
		return err
	}
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				log.Fatal(err)
			}
			if err := errors.Join(handle(conn), conn.Close()); err != nil {
				log.Print(err)
			}
		}
	}()
	return nil
}

// ServeNATS runs a NATS server with mutual TLS.
func (s *Station) ServeNATS(int, *time.Duration) error {
	id, err := identity.Load("far")
	if err != nil {
		return err
	}
	srv, err := server.NewServer(&server.Options{
		Host: address(far).String(), Port: natsPort, NoLog: true, NoSigs: true,
		TLSConfig: id.TLS(), TLSTimeout: time.Minute.Seconds(), MaxPending: 512 << 20,
	})
	if err != nil {
		return err
	}
	go srv.Start()
	if !srv.ReadyForConnections(10 * time.Second) {
		return errors.New("the NATS server does not start")
	}
	return nil
}

// DialNATS connects to the server. The client at far has the same subjects as the node has topics.
func (s *Station) DialNATS(host int, _ *time.Duration) error {
	id, err := identity.Load(hostNames[host])
	if err != nil {
		return err
	}
	s.nats, err = nats.Connect(address(far).String(), nats.Secure(id.TLS()), nats.Timeout(time.Minute))
	if err != nil || host != far {
		return err
	}
	count := func(m *nats.Msg) {
		s.arrived(m.Data)
		if m.Reply != "" {
			_ = m.Respond(nil) // the caller reports a missing reply
		}
	}
	if _, err := s.nats.Subscribe("count", count); err != nil {
		return err
	}
	for range slots {
		_, err := s.nats.QueueSubscribe("job", "workers", func(m *nats.Msg) {
			time.Sleep(jobTime)
			count(m)
		})
		if err != nil {
			return err
		}
	}
	return s.nats.Flush()
}
