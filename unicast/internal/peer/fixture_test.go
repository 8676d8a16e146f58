package peer

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

const (
	testHeartbeat   = time.Second
	testIdleTimeout = time.Minute
	testConnections = 4
	testInFlight    = 2
)

// A fixture is a Pool on a simulated network. Its connections are real SP connections to fake receivers.
type fixture struct {
	*testing.T
	pool      *Pool
	network   *simnet.Network
	directory *fakeDirectory
	router    *fakeRouter
	instances byte
	losses    recorded[error] // the cause for each lost push
}

func withPool(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, network: simnet.New(1), directory: &fakeDirectory{nodes: make(map[string]listing)}}
		f.router = &fakeRouter{sender: f.startHost(), relay: f.startHost()}
		f.directory.router = f.router
		var sequence atomic.Uint64
		nextID := func() codec.ID { return wirefmt.NewID(1, sequence.Add(1)) }
		f.pool = NewPool(Config{
			Directory: f.directory, SP: socketConfig(f.router.sender),
			InFlight: testInFlight, MaxConnections: testConnections,
			IdleTimeout: testIdleTimeout, Heartbeat: testHeartbeat, RestartWait: time.Minute,
			NextID: nextID, NextPushID: nextID,
			CallNumbers: func(string) *atomic.Uint64 { return &sequence },
			HasStreams:  func(string) bool { return false },
			Lost: func(_ string, cause error, messages, _ int) {
				for range messages {
					f.losses.add(cause)
				}
			},
		})
		defer f.pool.Close()
		go f.pool.Follow(t.Context(), Calls)
		go f.pool.Follow(t.Context(), Pushes)
		test(f)
	})
}

func socketConfig(host *simnet.Process) sp.Config {
	cfg := sp.Config{QueueBytes: 4 << 20, Logger: slog.New(slog.DiscardHandler)}
	friend.Of(&cfg).Network = host
	return cfg
}

func (f *fixture) startHost() *simnet.Process {
	f.instances++
	return f.network.Start(netip.AddrFrom4([4]byte{192, 0, 2, f.instances}))
}

// sleep advances the simulated time, and waits for everything that is then due.
func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (f *fixture) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(f.Context(), d)
	f.Cleanup(cancel)
	return ctx
}

// degrade applies a fault to all traffic of a host.
func (f *fixture) degrade(host *simnet.Process, fault simnet.Fault) (repair func()) {
	addr := host.Addr()
	fault.Hits = func(from, to netip.Addr) bool { return from == addr || to == addr }
	return f.network.Add(fault)
}

func (f *fixture) partition(host *simnet.Process) (repair func()) {
	return f.degrade(host, simnet.Fault{Cut: true})
}

func (f *fixture) wantErr(what string, got, want error) {
	f.Helper()
	if !errors.Is(got, want) {
		f.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// connect returns an open link, which is in use until the test releases it.
func (f *fixture) connect(kind Kind, node string) *Link {
	f.Helper()
	l, failure := f.pool.Connect(f.within(time.Minute), kind, node, UntilOpen)
	if failure != nil {
		f.Fatalf("connect to %s: %v", node, failure.Err)
	}
	return l
}

func (f *fixture) connectErr(node string, policy WaitPolicy, timeout time.Duration) error {
	l, failure := f.pool.Connect(f.within(timeout), Calls, node, policy)
	if failure != nil {
		return failure.Err
	}
	l.Release()
	return nil
}

// call starts a request with a body of the given size, and returns a channel for its result.
func (f *fixture) call(l *Link, size int) <-chan error {
	result, ctx := make(chan error, 1), f.within(5*time.Minute)
	go func() {
		_, err := l.control().ping(ctx, "test", make([]byte, size))
		result <- err
	}()
	return result
}

// push queues a push for each topic, with a body of the given size.
func (f *fixture) push(node string, size int, topics ...string) {
	f.Helper()
	l := f.connect(Pushes, node)
	defer l.Release()
	for _, topic := range topics {
		f.wantErr("push", l.Push(f.within(time.Minute), newPush(node, topic, size), new(Encoder)), nil)
	}
}

func newPush(node, topic string, size int) *wirefmt.Envelope {
	return &wirefmt.Envelope{Kind: codec.KindPush, From: "sender", To: node, Topic: topic, Body: make([]byte, size)}
}

func (f *fixture) wantPushes(r *receiver, topics ...string) {
	f.Helper()
	if got := r.pushes.all(); !slices.Equal(got, topics) {
		f.Fatalf("received the pushes %v, want %v", got, topics)
	}
}

// recorded is a list that is safe for concurrent use.
type recorded[T any] struct {
	mu     sync.Mutex
	values []T
}

func (r *recorded[T]) add(value T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.values = append(r.values, value)
}

func (r *recorded[T]) all() []T {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.values)
}

// A receiver is one instance of a peer. It answers every call, and records what arrives.
type receiver struct {
	host      *simnet.Process
	confirmed atomic.Uint64 // the number of pushes that it confirms

	pushes  recorded[string] // their topics
	starts  recorded[series.Start]
	hellos  recorded[string] // the relay that each one specifies
	cancels recorded[[]byte]
	topics  sync.Map // by the index of a short frame
}

// start starts a new instance of a node, and lists it in the directory.
func (f *fixture) start(name string) *receiver {
	r := &receiver{host: f.startHost()}
	l := listing{host: r.host.Addr(), instance: uint64(f.instances)}
	calls, err := sp.ListenReplier(l.endpoint(ServiceCalls).URL, r.handleCall, socketConfig(r.host))
	f.wantErr("listen", err, nil)
	f.Cleanup(func() { calls.Close() })
	pushes, err := sp.ListenPuller(l.endpoint(ServicePushes).URL, r.handlePush, socketConfig(r.host))
	f.wantErr("listen", err, nil)
	f.Cleanup(func() { pushes.Close() })
	f.directory.set(name, l)
	return r
}

func (r *receiver) handleCall(_ context.Context, in sp.Inbound) []byte {
	env, _ := wirefmt.ParseEnvelope(in.Body, wirefmt.MaxBody)
	reply := wirefmt.Reply{ID: env.ID, Status: wirefmt.StatusOK}
	switch env.Topic {
	case protocol.TopicHello:
		r.hellos.add(string(env.Body))
		reply.Body = []byte{protocol.HelloReply}
	case protocol.TopicPushed:
		reply.Body = series.AppendNumber(nil, r.confirmed.Load())
	case protocol.TopicCancel:
		r.cancels.add(slices.Clone(env.Body))
	}
	encoded, _ := reply.Append(nil)
	return encoded
}

func (r *receiver) handlePush(_ context.Context, in sp.Inbound) {
	if start, ok := series.ParseStart(in.Body); ok {
		r.starts.add(start)
	} else if index, _, ok := wirefmt.ParseShort(in.Body); ok {
		topic, _ := r.topics.Load(index)
		r.pushes.add(topic.(string))
	} else if definition, ok := wirefmt.ParseDefinition(in.Body); ok {
		env, _ := wirefmt.ParseEnvelope(definition.Envelope, wirefmt.MaxBody)
		r.topics.Store(definition.Index, env.Topic)
		r.pushes.add(env.Topic)
	} else if env, _ := wirefmt.ParseEnvelope(in.Body, wirefmt.MaxBody); env.Kind == codec.KindPush {
		r.pushes.add(env.Topic)
	}
}

// listing is a node's entry in a fakeDirectory.
type listing struct {
	host     netip.Addr
	instance uint64
	err      error // why the node is unavailable
}

func (l listing) endpoint(service string) codec.Endpoint {
	port := map[string]string{ServiceCalls: ":7001", ServicePushes: ":7002"}[service]
	return codec.Endpoint{URL: "tcp://" + l.host.String() + port, Instance: l.instance}
}

var errNotListed = errors.New("the node is not listed")

type failedError struct{}

func (failedError) Error() string    { return "the node is listed as failed" }
func (failedError) NodeFailed() bool { return true }

type fakeDirectory struct {
	fakenode.Base
	router *fakeRouter
	fleet  atomic.Pointer[fleetOf10000] // nil outside of a large fleet

	generation atomic.Uint64
	changed    await.Notifier
	mu         sync.Mutex
	nodes      map[string]listing
}

// set changes an entry, and waits until the Pool has reacted.
func (d *fakeDirectory) set(node string, l listing) {
	d.mu.Lock()
	d.nodes[node] = l
	d.mu.Unlock()
	d.generation.Add(1)
	d.changed.Notify()
	synctest.Wait()
}

func (d *fakeDirectory) snapshot() map[string]listing {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.nodes)
}

func (d *fakeDirectory) Name() string                { return "sender" }
func (d *fakeDirectory) Generation() *atomic.Uint64  { return &d.generation }
func (d *fakeDirectory) Router() underlay.NodeRouter { return d.router }

func (d *fakeDirectory) RedialWindow() time.Duration {
	if fleet := d.fleet.Load(); fleet != nil {
		return fleet.RedialWindow()
	}
	return 0
}

func (d *fakeDirectory) CheckUplink() bool {
	fleet := d.fleet.Load()
	return fleet != nil && fleet.CheckUplink()
}

func (d *fakeDirectory) Lookup(node, service string) (codec.Endpoint, error) {
	l, ok := d.snapshot()[node]
	if !ok {
		return codec.Endpoint{}, errNotListed
	}
	return l.endpoint(service), l.err
}

func (d *fakeDirectory) Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint] {
	return func(yield func(map[string]codec.Endpoint) bool) {
		for ctx.Err() == nil {
			changed := d.changed.Next()
			providers := make(map[string]codec.Endpoint)
			for node, l := range d.snapshot() {
				if l.err == nil {
					providers[node] = l.endpoint(service)
				}
			}
			if !yield(providers) {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}

var errNoDirectPath = errors.New("there is no direct path")

// fakeRouter dials from the sender's host or, for a relayed connection, from the relay's host.
type fakeRouter struct {
	underlay.NodeRouter
	sender, relay *simnet.Process
	needsRelay    atomic.Bool
	isOverloaded  atomic.Bool // dials fail with ErrOverloaded
	hasNoRoute    atomic.Bool // a relay reports that it has no route either
	conns         recorded[net.Conn]
	suspected     recorded[string] // the relay of each path passed to Suspect, or ""
}

func (r *fakeRouter) DialWith(ctx context.Context, _, _, address string, o underlay.DialOptions) (net.Conn, error) {
	relayed, host := r.needsRelay.Load() || o.Via != "", r.sender
	switch {
	case r.isOverloaded.Load():
		return nil, tcp.ErrOverloaded
	case relayed && o.DirectOnly:
		return nil, errNoDirectPath
	case relayed:
		host = r.relay
	case o.IntermediariesFailed != nil && r.hasNoRoute.Load():
		o.IntermediariesFailed(underlay.ErrNoRoute)
	case o.IntermediariesFailed != nil:
		o.IntermediariesFailed(nil)
	}
	conn, err := host.DialContext(ctx, address)
	if err != nil {
		return nil, err
	}
	r.conns.add(conn)
	if relayed {
		return &underlay.Spliced{Conn: conn, Via: "relay"}, nil
	}
	return conn, nil
}

func (r *fakeRouter) Suspect(_, via string)       { r.suspected.add(via) }
func (r *fakeRouter) Route(string) underlay.Route { return underlay.Route{} }
func (r *fakeRouter) Relays(string) []string      { return nil }

// breakConnections closes all sockets of the Pool without its knowledge.
func (r *fakeRouter) breakConnections() {
	for _, conn := range r.conns.all() {
		conn.Close()
	}
	synctest.Wait()
}
