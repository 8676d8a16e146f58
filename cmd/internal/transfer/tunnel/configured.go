package tunnel

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/control/api"
)

// Spec is a [[port]] table of the configuration. If Node is set, the agent listens at Address and forwards to that
// node's port. Otherwise it offers the program at Address under Name.
type Spec struct {
	api.PortTarget
	Address Address
	Groups  []string
}

func (s Spec) Replaces(other Spec) bool {
	if s.listens() {
		return other.listens() && s.Address == other.Address
	}
	return !other.listens() && s.Name == other.Name
}

func (s Spec) listens() bool { return s.Node != "" }

// Apply replaces the configured ports with specs. If one cannot be opened, it restores the old ports. Unchanged names
// and addresses are served without interruption, and open connections are not affected.
func (s *Set) Apply(specs []Spec) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.specs
	if err := s.applyLocked(specs); err != nil {
		return errors.Join(err, s.applyLocked(old))
	}
	return nil
}

// applyLocked closes removed ports before it opens new ones, because their addresses may overlap.
func (s *Set) applyLocked(specs []Spec) (failures error) {
	for _, old := range s.specs {
		if !slices.ContainsFunc(specs, old.Replaces) {
			s.removeLocked(old)
		}
	}
	for _, spec := range specs {
		open := s.applyPortLocked
		if spec.listens() {
			open = s.applyForwardLocked
		}
		if err := open(spec); err != nil {
			failures = errors.Join(failures, fmt.Errorf("the port %s: %w", spec.Name, err))
		}
	}
	s.specs = specs
	return failures
}

func (s *Set) removeLocked(spec Spec) {
	if f := s.forwards[spec.Address]; f != nil && spec.listens() {
		f.listener.Close()
		delete(s.forwards, spec.Address)
	}
	if p := s.configured[spec.Name]; p != nil && !spec.listens() {
		p.close()
		delete(s.configured, spec.Name)
	}
}

func (s *Set) applyPortLocked(spec Spec) error {
	if p := s.configured[spec.Name]; p != nil {
		return p.change(spec.Groups, spec.Address)
	}
	p, err := s.expose(spec.Name, spec.Groups, spec.Address)
	if err == nil {
		s.configured[spec.Name] = p
	}
	return err
}

func (s *Set) applyForwardLocked(spec Spec) error {
	if f := s.forwards[spec.Address]; f != nil {
		f.to.Store(&spec.PortTarget)
		return nil
	}
	listener, err := Listen(spec.Address)
	if err != nil {
		return err
	}
	if spec.Address.isFile() {
		if err := s.node.SocketGroup.Admit(spec.Address.Path); err != nil {
			listener.Close()
			return err
		}
	}
	f := &forward{set: s, listener: listener}
	f.to.Store(&spec.PortTarget)
	if !s.tasks.Start(func() { listener.Serve(s.ctx, f.connect, f.report) }) {
		listener.Close()
		return errStopping
	}
	s.forwards[spec.Address] = f
	return nil
}

// forward is a configured Listener that forwards to a remote port.
type forward struct {
	set      *Set
	listener *Listener
	to       atomic.Pointer[api.PortTarget]
	failure  atomic.Pointer[error] // result of the latest dial
}

func (f *forward) connect(ctx context.Context, local func() End) error {
	remote, err := f.set.node.Dial(ctx, *f.to.Load())
	f.failure.Store(&err)
	if err != nil {
		return err
	}
	return f.set.join(local(), remote)
}

func (f *forward) report(err error) {
	f.set.log.Warn("a local connection failed", "listen", f.listener.Addr().String(), "err", err)
}

func (f *forward) describe() api.Port {
	to := f.to.Load()
	p := api.Port{Name: to.Name, Node: to.Node, Listen: f.listener.Addr().String(), Connections: int(f.listener.open.Load())}
	if err := f.failure.Load(); err != nil && *err != nil {
		p.Down = (*err).Error()
	}
	return p
}
