package sp

import (
	"cmp"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/ratelog"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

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

// options are those of a mangos listener or dialer.
type options struct {
	sock    mangos.Socket
	secure  bool                     // TLS is required
	names   *names                   // not nil: the address is a name, and TLS is used if it is configured
	active  atomic.Pointer[listener] // after Listen
	onClose func()
	stats   counters

	mu        sync.Mutex
	cfg       Config
	dir       Directory // see OptionDirectory
	maxRecv   int
	aliveTime time.Duration // until the first keep-alive probe; 0: the default; negative: none
	log       *ratelog.Log
}

// directoryLocked returns the Directory of a name. The caller holds mu.
func (o *options) directoryLocked() (Directory, error) {
	if dir := cmp.Or(o.dir, *cmp.Or(o.names.dir.Load(), &o.dir)); dir != nil {
		return dir, nil
	}
	return nil, fmt.Errorf("%w: scheme %s no longer has a directory", ErrClosed, o.names.scheme)
}

// useDirectory returns the Directory of a name and adopts its identity. A dialer offers "".
func (o *options) useDirectory(offered string) (dir Directory, secure bool, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	dir, err = o.directoryLocked()
	if err == nil {
		o.cfg, err = o.cfg.withNodeOf(dir)
	}
	o.cfg.offered = offered
	return dir, o.cfg.TLS != nil || o.cfg.Identity != nil, err
}

// assign stores an option's value if it has the right type.
func assign[T any](to *T, value any) error {
	v, ok := value.(T)
	if !ok {
		return mangos.ErrBadValue
	}
	*to = v
	return nil
}

// settings makes settings of the options.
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
	set.backPressure = true // mangos' PUSH, for one, relies on it
	switch {
	case o.aliveTime < 0:
		set.keepAlive = net.KeepAliveConfig{}
	case o.aliveTime > 0:
		set.keepAlive.Idle = o.aliveTime
	}
	return set, nil
}

// SetOption sets an option, as mangos' transports do.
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

// GetOption returns an option.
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
