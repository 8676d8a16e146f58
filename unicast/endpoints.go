package unicast

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"strconv"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

// This file opens, advertises and withdraws the endpoints at which a Messenger receives.

// Limits of each endpoint.
const (
	maxIncoming   = 4096 // one for each member of the largest cluster
	maxHandshakes = 128
)

// listen opens the endpoints, and then advertises them.
func (m *Messenger) listen() error {
	if err := m.claimEndpoints(); err != nil {
		return err
	}
	m.order.reopened = m.shared.listened.Swap(true)
	if x, ok := m.handler.(*Mux); ok {
		m.warnOfForeignWildcards(x)
	}
	cfg, overlay := m.cfg.sp().WithRouter(m.pool.Router, ""), m.overlay()
	pull, _ := sp.NewPuller(m.onPush, cfg.WithOverlay(overlay)) // cfg has been checked
	if m.cfg.level >= protocol.LevelLinks {
		overlay.OnTunnel = m.refuseTunnel
	}
	overlay.Intake = m.onIntake
	rep, _ := sp.NewReplier(m.onRequest, cfg.WithOverlay(overlay))
	err := cmp.Or(m.listenAt(ServiceRep, "requests", rep.Socket, m.cfg.RepPort), m.listenAt(ServicePull, "pushes", pull.Socket, m.cfg.PullPort))
	if err == nil && m.cfg.Plain == PlainOn {
		err = m.plain.listen()
	}
	if err != nil {
		return err
	}
	for _, service := range []string{ServiceRep, ServicePull, ServicePlainRep, ServicePlainPull}[:len(m.listeners)] {
		url := m.listeners[service].URL()
		if err := m.dir.Advertise(service, sp.Advertised(m.dir, url)); err != nil {
			return fmt.Errorf("unicast: advertise %s at %s: %w", service, url, err)
		}
		m.advertised = append(m.advertised, service)
	}
	return nil
}

// listenAt makes s the endpoint of a service. Close closes s, also after an error.
func (m *Messenger) listenAt(service, what string, s *sp.Socket, port int) error {
	m.listeners[service] = s
	at := "tcp://" + net.JoinHostPort(m.dir.BindHost(), strconv.Itoa(port))
	if m.cfg.identity != nil && (service == ServiceRep || service == ServicePull) {
		at = "tls+" + at
	}
	if _, err := s.Listen(at); err != nil {
		return fmt.Errorf("unicast: listen for %s at %s: %w", what, at, err)
	}
	return nil
}

// overlay returns what all connections between nodes have in common.
func (m *Messenger) overlay() sp.Overlay { return sp.Overlay{AnyPace: true, Budget: m.budget} }

// eachListener calls f for the endpoints of services at the same time, and waits for all.
func (m *Messenger) eachListener(services []string, f func(*sp.Socket)) {
	var wg sync.WaitGroup
	for _, service := range services {
		if e := m.listeners[service]; e != nil {
			wg.Go(func() { f(e) })
		}
	}
	wg.Wait()
}

// withdrawAllButCalls leaves only the endpoint for calls. Pushes cannot be rejected, so their
// senders would otherwise go on until no time is left to handle them.
func (m *Messenger) withdrawAllButCalls() {
	for _, service := range m.advertised {
		if service != ServiceRep && m.ctx.Err() == nil {
			_ = m.dir.Withdraw(service) // withdraw tries again, and logs a failure
		}
	}
}

// withdraw takes the endpoints out of the Directory.
func (m *Messenger) withdraw() {
	var failed error
	m.withdrawn.Do(func() {
		for _, service := range m.advertised {
			if err := m.dir.Withdraw(service); err != nil && !errors.Is(err, net.ErrClosed) {
				failed = errors.Join(failed, fmt.Errorf("%s: %w", service, err))
			}
		}
		m.releaseEndpoints()
	})
	if failed != nil {
		m.log.Warn("endpoint was not withdrawn", slog.Any("err", failed))
	}
}

// claimEndpoints makes m the only Messenger that advertises in its Directory.
func (m *Messenger) claimEndpoints() error {
	if !reflect.ValueOf(m.dir).Comparable() {
		return nil // it cannot be recognized
	}
	if _, taken := process.listening.LoadOrStore(m.dir, m); taken {
		return fmt.Errorf("unicast: listen on %s: the node already has a Messenger; share it through a Mux, or close it first", m.name)
	}
	_, m.seen.Reopened = process.withdrawn.Load(m.dir)
	return nil
}

func (m *Messenger) releaseEndpoints() {
	if !reflect.ValueOf(m.dir).Comparable() {
		return
	}
	if len(m.advertised) > 0 {
		// For a while, the next Messenger may get copies of messages that this one has handled.
		dir, mark := m.dir, new(byte)
		process.withdrawn.Store(dir, mark)
		time.AfterFunc(once.MaxTransit, func() { process.withdrawn.CompareAndDelete(dir, mark) })
	}
	process.listening.CompareAndDelete(m.dir, m)
}
