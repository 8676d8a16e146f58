package sp

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/await"
	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/transport"
)

// Options for mangos sockets whose addresses are names; see [RegisterNames].
const (
	// OptionDirectory overrides the [Directory] with which the scheme was registered. Set it on a mangos
	// listener or dialer before starting it.
	OptionDirectory = "PARLEY-DIRECTORY"
	// OptionNode is a read-only string option that holds the name of the node to which a mangos pipe was
	// dialed.
	OptionNode = "PARLEY-NODE"
)

// optFollowed is a private option with which a followedName initializes the dialers that it creates.
const optFollowed = "PARLEY-FOLLOWED"

// RegisterNames registers a mangos transport whose addresses are service names, so a mangos program can use
// service discovery by changing only its URLs:
//
//	pub.Listen("parley://prices")      // a free port of the node's host, advertised
//	sub.Dial("parley://prices")        // all providers of prices/pub
//	req.Dial("parley://node7/resize")  // node7's offer
//	req.Dial("parley://node7/rep")     // node7's plain endpoint
//
// scheme is usually "parley". Because mangos' registry is global, each additional node in a process needs a
// different scheme. unregister releases the scheme and may be called more than once. It does not affect
// existing listeners and dialers.
//
// Dialers behave as follows:
//   - The socket has one pipe per provider. The pipe is closed immediately when the provider leaves, fails,
//     moves or withdraws the name. If the directory is closed, the socket keeps the last known providers.
//   - Dial returns once the first provider is connected. It fails with a *[NoProvidersError], or with the
//     errors from all providers. With OptionDialAsynch, it returns immediately.
//   - A lost connection is redialed with backoff, from the socket's OptionReconnectTime up to
//     OptionMaxReconnectTime (0 means 10 s). Jitter shortens each delay by up to half.
//   - A pair socket has one connection at a time, and fails over to another provider when that connection is
//     lost.
//   - Sockets that both listen on and dial one name form a mesh, as with [Bus.Join]. dir must be a [Node]. All
//     of them must use OptionDialAsynch, because the node whose name sorts last dials no other node.
//   - The name is followed until the socket is closed, because mangos does not report when only a dialer is
//     closed.
//
// A listener withdraws its name when it is closed. A second listener for the same name and protocol on one
// node fails with mangos.ErrAddrInUse.
//
// Listeners and dialers accept OptionDirectory and the options described at [RegisterTransport]. With
// OptionTLSConfig, they use only tls+tcp endpoints. Dialed pipes support OptionNode.
//
// RegisterNames returns a *URLError if the scheme is invalid or already registered.
func RegisterNames(scheme string, dir Directory) (unregister func(), err error) {
	if err := checkNamesScheme(scheme); err != nil {
		return nil, err
	}
	if transport.GetTransport(scheme) == nil {
		transport.RegisterTransport(&names{scheme: scheme})
	}
	t, ok := transport.GetTransport(scheme).(*names)
	if !ok {
		return nil, &URLError{URL: scheme + "://", Reason: "the scheme belongs to another mangos transport"}
	}
	if old := t.dir.Load(); old != nil && *old != nil || !t.dir.CompareAndSwap(old, &dir) {
		return nil, &URLError{URL: scheme + "://", Reason: "the scheme is already registered; each node needs a separate scheme"}
	}
	return func() { t.dir.CompareAndSwap(&dir, nil) }, nil
}

func checkNamesScheme(scheme string) error {
	reason := ""
	switch scheme {
	case "":
		reason = "no scheme"
	case schemeTCP, schemeTLSTCP, Scheme, SchemeTLS:
		reason = "the scheme belongs to another transport"
	}
	for i, c := range []byte(scheme) {
		letter := 'a' <= c && c <= 'z'
		if !letter && (i == 0 || !('0' <= c && c <= '9' || c == '+' || c == '-' || c == '.')) {
			reason = "a scheme consists of a-z 0-9 + - . and begins with a letter"
		}
	}
	if reason != "" {
		return &URLError{URL: scheme + "://", Reason: reason}
	}
	return nil
}

// names is the mangos transport for one scheme whose addresses are service names. It stays in mangos' registry after
// unregister, because transports cannot be removed.
type names struct {
	scheme string
	dir    atomic.Pointer[Directory] // nil while the scheme is unregistered
	offers sync.Map                  // maps each offer to the listening mangos.Socket
}

func (t *names) Scheme() string { return t.scheme }

func (t *names) NewDialer(url string, sock mangos.Socket) (mangos.TranDialer, error) {
	node, name, err := t.parse(url)
	if err != nil {
		return nil, err
	}
	return &namesDialer{sock: sock, names: t, url: url, node: node, name: name}, nil
}

func (t *names) NewListener(url string, sock mangos.Socket) (mangos.TranListener, error) {
	node, name, err := t.parse(url)
	if err != nil {
		return nil, err
	}
	if node != "" {
		return nil, &URLError{URL: url, Reason: "a node can listen only under its own name; use " + t.scheme + "://NAME"}
	}
	l := &namesListener{mangosListener: newMangosListener(sock, false, url, ""), name: name}
	l.names = t
	return l, nil
}

func (t *names) parse(url string) (node, name string, err error) {
	bad := func(reason string) (string, string, error) { return "", "", badURL(url, reason) }
	if name, err = transport.StripScheme(t, url); err != nil {
		return "", "", err
	}
	if before, after, ok := strings.Cut(name, "/"); ok {
		node, name = before, after
		if err := codec.ValidName(node); err != nil {
			return bad("not NODE/NAME: the node's " + wrongName(err))
		}
	}
	if err := codec.ValidName(name); err != nil {
		return bad("not NAME or NODE/NAME: the name " + wrongName(err))
	}
	return node, name, nil
}

func wrongName(err error) string {
	if e, ok := errors.AsType[*codec.NameError](err); ok {
		return e.Reason
	}
	return err.Error()
}

// NoProvidersError reports that a dialed name has no provider.
type NoProvidersError struct {
	Name   string   // as dialed
	Role   string   // the role that a provider must have, such as pub
	Node   string   // the required node, or "" for any
	Others []string // the other roles in which the name is offered

	// Overdue lists the live nodes that may offer the name but did not report their services in time.
	Overdue []string
}

func (e *NoProvidersError) Error() string {
	text := "no node offers " + e.Name + " as " + e.Role
	if e.Node != "" {
		text = e.Node + " does not offer " + e.Name + " as " + e.Role
	}
	if len(e.Overdue) > 0 {
		text = "no provider of " + e.Name + " as " + e.Role + " is known: the services of " + strings.Join(e.Overdue, ", ") + " have not been fetched yet"
	} else if len(e.Others) > 0 {
		text += ", only as " + strings.Join(e.Others, " and ")
	}
	return text
}

func noProviders(dir Directory, name, role, node string) error {
	e := &NoProvidersError{Name: name, Role: role, Node: node}
	for other := range roles {
		service, err := ServiceName(name, other)
		if err != nil {
			continue
		}
		if other == role {
			e.Overdue = slices.Sorted(maps.Keys(selectProviders(access.HostOf(dir).Overdue(service), node, "")))
			continue
		}
		offered := providersNow(dir, service)
		if _, ok := offered[node]; ok || node == "" && len(offered) > 0 {
			e.Others = append(e.Others, other)
		}
	}
	slices.Sort(e.Others)
	return e
}

type namesListener struct {
	*mangosListener
	name string

	state    await.Mutex // held during Listen and Close
	isClosed bool
	offers   *offer // nil if nothing is advertised
}

func (l *namesListener) Listen() error {
	l.state.Lock()
	defer l.state.Unlock()
	if l.isClosed {
		return mangos.ErrClosed
	}
	if err := l.beginLocked(); err != nil {
		return callError("listen on", l.url, err)
	}
	return nil
}

func (l *namesListener) beginLocked() error {
	dir, secure, err := l.useDirectory(l.name)
	if err != nil {
		return err
	}
	service, err := ServiceName(l.name, l.sock.Info().SelfName)
	if err != nil {
		return err
	}
	o := offer{dir, service}
	if _, taken := l.names.offers.LoadOrStore(o, l.sock); taken {
		return fmt.Errorf("%w: this node already offers %s", mangos.ErrAddrInUse, service)
	}
	if err := l.advertiseLocked(o, secure); err != nil {
		l.names.offers.Delete(o)
		return err
	}
	l.offers = &o
	return nil
}

// errWildcardTLS rejects a TLS listener without a specific host. Advertising only its port would imply plain tcp.
var errWildcardTLS = errors.New("a TLS endpoint is advertised by its address, but the node is bound to all addresses; bind it to one")

func (l *namesListener) advertiseLocked(o offer, secure bool) error {
	host := o.dir.BindHost()
	ip := net.ParseIP(host)
	if secure && access.HostOf(o.dir).Addr == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return errWildcardTLS
	}
	l.hostport = net.JoinHostPort(host, "0")
	if err := l.mangosListener.Listen(); err != nil {
		return err
	}
	if err := o.dir.Advertise(o.service, advertisedEndpoint(o.dir, l.active.Load().url)); err != nil {
		_ = l.mangosListener.Close()
		return err
	}
	return nil
}

// Close withdraws the name and stops listening. Connections stay open.
func (l *namesListener) Close() error {
	var err error
	l.state.Lock()
	o := l.offers
	l.isClosed, l.offers = true, nil
	if o != nil {
		err = o.dir.Withdraw(o.service)
		l.names.offers.Delete(*o)
	}
	l.state.Unlock()
	if err != nil { // the Directory is closed, which withdraws all names anyway
		l.log.Debug("sp: cannot withdraw a name", "service", o.service, "err", err)
	}
	return l.mangosListener.Close()
}
