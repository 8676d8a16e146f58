package sp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/queue"
	"go.nanomsg.org/mangos/v3"
)

// namesDialer is a mangos dialer for a service name. The application's dialer, called the root, starts following the
// name and gets the first pipe. Because a mangos dialer holds one pipe at a time, followedName creates further
// dialers for the other providers.
type namesDialer struct {
	options
	url        string
	node, name string

	hasDialed bool
	following *followedName

	// These fields are set only for a dialer that a followedName created.
	root      *namesDialer
	firstPipe *namedPipe
}

// Dial is called by mangos' core. Every call after the first runs in the background and may block.
func (d *namesDialer) Dial() (mangos.TranPipe, error) {
	p, err := d.firstPipe, error(nil)
	if d.firstPipe = nil; d.following == nil {
		p, err = d.begin()
	}
	if err == mangos.ErrClosed { // must not be wrapped, or mangos keeps redialing
		return nil, err
	} else if err != nil {
		return nil, callError("dial", d.url, err)
	}
	if p == nil {
		select {
		case p = <-d.following.idle:
		case <-d.following.ctx.Done():
		}
	}
	if d.following.ctx.Err() != nil {
		return nil, mangos.ErrClosed
	}
	return p, nil
}

// begin starts following the name. On the first call, it also waits for the first pipe, and fails if no provider can
// be reached.
func (d *namesDialer) begin() (p *namedPipe, err error) {
	first := !d.hasDialed
	d.hasDialed = true
	dir, _, err := d.useDirectory("")
	if err != nil {
		return nil, err
	}
	if _, err := d.settings(); err != nil {
		return nil, err
	}
	info := d.sock.Info()
	service, err := ServiceName(d.name, info.PeerName)
	if err != nil {
		return nil, err
	}
	f := newFollowedName(d, dir, service, first)
	if self := f.joined(); first && len(selectProviders(providersNow(dir, service), d.node, self)) == 0 {
		f.cancel()
		if self != "" && d.node == "" {
			return nil, fmt.Errorf("this socket has joined %s, but no node there sorts after %s, and nodes that sort earlier connect to it; dial with OptionDialAsynch", d.name, self)
		}
		return nil, noProviders(dir, d.name, info.PeerName, d.node)
	}
	watch, err := onSocketClose(d.sock, func() { f.cancel(); f.wg.Wait() })
	if err != nil {
		f.cancel()
		return nil, err
	}
	if f.wg.Go(f.run); first {
		if p, err = f.awaitFirst(); err != nil {
			_ = watch.Close()
			return nil, err
		}
	}
	d.following = f
	return p, nil
}

func providersNow(dir Directory, service string) map[string]codec.Endpoint {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for set := range dir.Providers(ctx, service) {
		return set
	}
	return nil
}

func (d *namesDialer) SetOption(name string, value any) error {
	if name == optFollowed {
		value.(func(*namesDialer))(d)
		return nil
	}
	return d.options.SetOption(name, value)
}

func (d *namesDialer) GetOption(name string) (any, error) {
	return cmp.Or(d.root, d).options.GetOption(name)
}

var errNoProvider = errors.New("the provider has withdrawn or moved the name")

// followedName keeps a mangos socket connected to all providers of a name.
//
// Each provider has a goroutine, which connects and then waits until mangos' core closes the pipe. Idle dialers are
// reused, because mangos never frees a dialer.
type followedName struct {
	root    *namesDialer // the application's dialer; its options apply to all providers
	dir     Directory
	service string
	retry   await.Backoff

	ctx    context.Context // canceled when the socket is closed
	cancel context.CancelFunc
	wg     sync.WaitGroup
	idle   chan *namedPipe
	one    chan struct{}   // limits a pair socket to one connection; nil for other protocols
	first  chan *namedPipe // passes the first pipe to root's waiting Dial, or nil if no provider was reached; buffered

	waits    atomic.Bool  // root's Dial is waiting for the first pipe
	untried  atomic.Int32 // providers that have not been tried yet, plus one until the Directory has listed them
	failures sync.Map     // dial errors by node, collected while root's Dial is waiting
}

func newFollowedName(root *namesDialer, dir Directory, service string, first bool) *followedName {
	f := &followedName{
		root: root, dir: dir, service: service, retry: redial,
		idle: make(chan *namedPipe), first: make(chan *namedPipe, 1),
	}
	f.waits.Store(first)
	f.untried.Store(1)
	if v, err := root.sock.GetOption(mangos.OptionReconnectTime); err == nil {
		f.retry.Min = max(v.(time.Duration), time.Millisecond)
	}
	if v, err := root.sock.GetOption(mangos.OptionMaxReconnectTime); err == nil && v.(time.Duration) > 0 {
		f.retry.Max = v.(time.Duration)
	}
	f.retry.Max = max(f.retry.Min, f.retry.Max)
	switch root.sock.Info().Self {
	case mangos.ProtoPair, mangos.ProtoPair1:
		f.one = make(chan struct{}, 1)
	}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f
}

// run follows the Directory. If the Directory is closed, the last known providers stay connected.
func (f *followedName) run() {
	known := providers{}
	listed := sync.OnceFunc(func() { f.countUntried(-1) })
	defer listed()
	for set := range f.dir.Providers(f.ctx, f.service) {
		known.reconcile(selectProviders(set, f.root.node, f.joined()), func(node string, at codec.Endpoint) func() {
			ctx, cancel := context.WithCancel(f.ctx)
			f.countUntried(1)
			f.wg.Go(func() { f.keepConnected(ctx, node, at) })
			return cancel
		})
		listed()
	}
}

// joined returns this node's name if the socket also offers the service that it follows, and otherwise "". Such a
// socket dials only nodes whose names sort later, so that each pair connects once.
func (f *followedName) joined() string {
	if sock, _ := f.root.names.offers.Load(offer{f.dir, f.service}); sock == f.root.sock {
		return access.HostOf(f.dir).Name
	}
	return ""
}

func (f *followedName) keepConnected(ctx context.Context, node string, at codec.Endpoint) {
	retry := f.retry
	for first := true; first || retry.Sleep(ctx); first = false {
		lasted, err := f.connection(ctx, node, at)
		if err != nil && f.waits.Load() { // the application's Dial reports the error
			f.failures.Store(node, fmt.Errorf("%s at %s: %w", node, at.URL, err))
		} else if err != nil && ctx.Err() == nil {
			f.root.log.Warn("sp: cannot connect to a provider; retrying",
				"name", f.root.url, "node", node, "addr", at.URL, "err", err, "retry_within", retry.Delay())
		}
		if first {
			f.countUntried(-1)
		}
		if lasted > retry.Delay() {
			retry.Reset()
		}
	}
}

// connection connects to a provider, and blocks until that connection is closed. It returns how long the connection
// lasted.
func (f *followedName) connection(ctx context.Context, node string, at codec.Endpoint) (lasted time.Duration, err error) {
	if f.one != nil {
		select {
		case f.one <- struct{}{}:
			defer func() { <-f.one }()
		case <-ctx.Done():
			return 0, nil
		}
	}
	tp, err := f.connect(ctx, node, at)
	if err != nil {
		if ctx.Err() == nil {
			f.root.stats.dialFailures.Add(1)
		}
		return 0, err
	}
	f.root.stats.dialed.Add(1)
	p, begun := newNamedPipe(tp), time.Now()
	f.offer(p)
	select {
	case <-p.closed:
	case <-ctx.Done():
		if f.ctx.Err() == nil {
			p.drop(f.ctx)
		} else if p.awaitAttached(); !await.IsClosed(p.added) { // mangos closes attached pipes itself
			_ = p.Close()
		}
	}
	return time.Since(begun), nil
}

func (f *followedName) connect(ctx context.Context, node string, at codec.Endpoint) (*pipe, error) {
	set, err := f.root.settings()
	if err != nil {
		return nil, err
	}
	set.Node, set.followed, set.wired().Service = node, f.root.name, f.service
	addr, err := parseOffered(at.URL, set.TLS)
	if err != nil {
		return nil, err
	}
	return set.connect(ctx, addr)
}

func (f *followedName) offer(p *namedPipe) {
	if f.waits.Swap(false) {
		f.first <- p
		return
	}
	select {
	case f.idle <- p:
		return
	default:
	}
	if d, err := f.root.sock.NewDialer(f.root.url, map[string]any{
		optFollowed:                   func(d *namesDialer) { d.following, d.root, d.firstPipe = f, f.root, p },
		mangos.OptionDialAsynch:       true,
		mangos.OptionReconnectTime:    time.Duration(0),
		mangos.OptionMaxReconnectTime: time.Duration(0),
	}); err == nil { // an error means that the socket is closed
		_ = d.Dial()
	}
}

func (f *followedName) countUntried(n int32) {
	if f.untried.Add(n) == 0 && f.waits.Swap(false) {
		f.first <- nil
	}
}

func (f *followedName) awaitFirst() (*namedPipe, error) {
	if p := <-f.first; p != nil {
		return p, nil
	}
	var errs []error
	for _, err := range f.failures.Range {
		errs = append(errs, err.(error))
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	switch {
	case f.ctx.Err() != nil:
		return nil, mangos.ErrClosed
	case errs == nil: // the providers disappeared before they were dialed
		return nil, noProviders(f.dir, f.root.name, f.root.sock.Info().PeerName, f.root.node)
	}
	return nil, &unreachedError{errs}
}

type unreachedError struct{ errs []error }

func (e *unreachedError) Error() string {
	const most = 3
	var texts []string
	for _, err := range e.errs[:min(most, len(e.errs))] {
		texts = append(texts, err.Error())
	}
	if n := len(e.errs) - most; n > 0 {
		texts = append(texts, fmt.Sprintf("and %d more", n))
	}
	return "no provider can be reached: " + strings.Join(texts, "; ")
}

func (e *unreachedError) Unwrap() []error { return e.errs }

// settleTime is how long to wait for mangos to finish sending on a pipe that was just detached, or to finish attaching
// a new pipe.
const settleTime = 100 * time.Millisecond

type namedPipe struct {
	mangosPipe

	dropped chan struct{} // closed when the provider is gone
	closing sync.Once
	closed  chan struct{} // closed when mangos' core closes the pipe
	adding  sync.Once
	added   chan struct{} // closed when the pipe is attached to its protocol, or closed
}

func newNamedPipe(p *pipe) *namedPipe {
	return &namedPipe{
		mangosPipe: mangosPipe{p},
		dropped:    make(chan struct{}), closed: make(chan struct{}), added: make(chan struct{}),
	}
}

func (p *namedPipe) Recv() (*mangos.Message, error) {
	p.markAttached()
	return p.mangosPipe.Recv()
}

func (p *namedPipe) markAttached() { p.adding.Do(func() { close(p.added) }) }

// Close is called by mangos' core, which keeps sending on the pipe until Close returns. If the provider is gone, Close
// therefore returns immediately, and the drop method drains the pipe.
func (p *namedPipe) Close() error {
	p.markAttached()
	if !await.IsClosed(p.dropped) {
		_ = p.mangosPipe.Close()
	}
	p.closing.Do(func() { close(p.closed) })
	return nil
}

// drop disconnects a provider that is gone. It makes Recv fail, so that mangos' core closes the pipe. Queued messages
// are still written if the peer reads them.
func (p *namedPipe) drop(ctx context.Context) {
	_ = p.fail(errNoProvider)
	close(p.dropped)
	p.in.Interrupt()
	queue.Wait(ctx, p.closed, lingerTime) // a timeout means that the protocol is not currently receiving
	queue.Wait(ctx, nil, settleTime)
	_ = p.mangosPipe.Close()
}

// awaitAttached waits briefly until the pipe is attached to its protocol. mangos' core deadlocks if it closes a pipe
// that it is still adding.
func (p *namedPipe) awaitAttached() { queue.Wait(context.Background(), p.added, settleTime) }

func (p *namedPipe) GetOption(name string) (any, error) {
	if name == OptionNode {
		return p.peer.node, nil
	}
	return p.mangosPipe.GetOption(name)
}
