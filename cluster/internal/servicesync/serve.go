package servicesync

import (
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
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
	visible, err := o.visibleTo(q.FromInstance)
	if err != nil {
		return nil, err
	}
	a := codec.ServiceAnswer{Token: q.Token, Owner: q.Owner, Base: q.Since, Revision: o.Revision, Total: visible.Len()}
	if q.Since != 0 && q.Since <= o.Revision && o.Revision-q.Since <= uint64(len(o.changed)) {
		// The asker has an earlier revision, and all changes since are still known.
		names := o.changed[len(o.changed)-int(o.Revision-q.Since):]
		for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
			a.Services = append(a.Services, codec.Service{Name: name, Endpoint: visible.Get(name)})
		}
		if b, err := a.Append(nil); err == nil && len(b) <= visible.Bytes {
			return b, nil
		}
	}
	a.Base, a.Services = 0, slices.Collect(visible.All)
	return a.Append(nil)
}

// visibleTo returns the services that an instance can decode. A release from before one port knows only the
// endpoints of SP, and would reject the whole answer for any other.
func (o Own) visibleTo(instance uint64) (roster.Services, error) {
	if wire.HasOnePort(instance) {
		return o.Services, nil
	}
	var removals []codec.Service
	for s := range o.All {
		if !(codec.Endpoint{URL: s.Endpoint}).IsSP() {
			removals = append(removals, codec.Service{Name: s.Name})
		}
	}
	return o.With(o.Revision, removals...)
}
