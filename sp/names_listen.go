package sp

import (
	"errors"
	"fmt"
	"net"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/await"
)

// namesListener is a listener on any free port of the node's host, which is advertised
// under its name for as long as it listens.
type namesListener struct {
	*mangosListener
	name string

	state  await.Mutex // held while it begins and ends
	over   bool
	offers *offer // nil: nothing is advertised
}

func (l *namesListener) Listen() error {
	l.state.Lock()
	defer l.state.Unlock()
	if l.over {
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

// errWildcardTLS: a bare port stands for tcp, so an endpoint with TLS has to name its host.
var errWildcardTLS = errors.New("a TLS endpoint is advertised by its address, but the node is bound to all addresses; bind it to one")

// advertiseLocked listens and publishes the address.
func (l *namesListener) advertiseLocked(o offer, secure bool) error {
	host := o.dir.BindHost()
	ip := net.ParseIP(host)
	if secure && resolveDeps(o.dir).address == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return errWildcardTLS
	}
	l.hostport = net.JoinHostPort(host, "0")
	if err := l.mangosListener.Listen(); err != nil {
		return err
	}
	if err := o.dir.Advertise(o.service, Advertised(o.dir, l.active.Load().url)); err != nil {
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
	l.over, l.offers = true, nil
	if o != nil {
		err = o.dir.Withdraw(o.service)
		l.names.offers.Delete(*o)
	}
	l.state.Unlock()
	if err != nil { // the directory has ended, which withdraws all names
		l.log.Debug("sp: cannot withdraw a name", "service", o.service, "err", err)
	}
	return l.mangosListener.Close()
}
