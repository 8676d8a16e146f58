package sync

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
)

// MaxChanges is how many revisions a peer may be behind and still get changes instead of the whole set.
const MaxChanges = 1024

// Own holds this node's services outside its metadata. A copy is a snapshot.
type Own struct {
	roster.Services
	changed []string // the service of each of the latest revisions
}

// Change returns o after the changes, each of which is a revision. The error is a *codec.LimitError.
func (o Own) Change(changes ...codec.Service) (_ Own, err error) {
	o.Services, err = o.With(o.Revision+uint64(len(changes)), changes...)
	for _, c := range changes {
		o.changed = append(o.changed, c.Name)
	}
	o.changed = o.changed[max(0, len(o.changed)-MaxChanges):]
	return o, err
}

// Answer encodes the answer to q: the changes if they are known and shorter, else the whole set.
func (o Own) Answer(q codec.ServiceQuery) ([]byte, error) {
	a := codec.ServiceAnswer{Token: q.Token, Owner: q.Owner, Base: q.Since, Revision: o.Revision, Total: o.Len()}
	if q.Since != 0 && q.Since <= o.Revision && o.Revision-q.Since <= uint64(len(o.changed)) {
		names := o.changed[len(o.changed)-int(o.Revision-q.Since):]
		for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
			a.Services = append(a.Services, codec.Service{Name: name, Endpoint: o.Get(name)})
		}
		if b, err := a.Append(nil); err == nil && len(b) <= o.Bytes {
			return b, nil
		}
	}
	a.Base, a.Services = 0, slices.Collect(o.All)
	return a.Append(nil)
}

// Limits of Streams.
const (
	maxStreams        = 8
	maxWaiting        = 1024
	maxWaitingPerName = 8
)

// Streams schedules the answers that need a stream. A host gets one stream at a time, so a slow reader delays only
// itself, under however many names it queries.
type Streams struct {
	Spawn func(func()) bool

	mu      sync.Mutex
	waiting []reply
	writing []netip.Addr
}

type reply struct {
	to    *roster.Record
	write func()
}

// Add queues write, and reports false if the queue is full. It replaces a waiting answer to the same instance.
func (s *Streams) Add(to *roster.Record, write func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sameName := 0
	for i, r := range s.waiting {
		if r.to.Key == to.Key {
			s.waiting[i] = reply{to, write}
			return true
		} else if r.to.Name == to.Name {
			sameName++
		}
	}
	if len(s.waiting) >= maxWaiting || sameName >= maxWaitingPerName {
		return false
	}
	s.waiting = append(s.waiting, reply{to, write})
	s.startNext()
	return true
}

// startNext starts the first answer that may be written now. s.mu is held.
func (s *Streams) startNext() {
	i := slices.IndexFunc(s.waiting, func(r reply) bool { return !slices.Contains(s.writing, r.to.Addr.Addr()) })
	if i < 0 || len(s.writing) >= maxStreams {
		return
	}
	write, host := s.waiting[i].write, s.waiting[i].to.Addr.Addr()
	s.waiting, s.writing = slices.Delete(s.waiting, i, i+1), append(s.writing, host)
	s.Spawn(func() {
		write()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.writing = slices.DeleteFunc(s.writing, func(a netip.Addr) bool { return a == host })
		s.startNext()
	})
}
