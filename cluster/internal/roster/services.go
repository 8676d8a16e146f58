package roster

import (
	"github.com/google/btree"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Services is an immutable set of the services that do not fit a node's metadata. The zero value is empty.
//
// Each version shares most of its tree with the previous one, so queued events can hold many versions cheaply.
type Services struct {
	Revision uint64 // the number of changes that the owner has made
	Bytes    int    // as counted by wirefmt.ServiceSize
	tree     *btree.BTreeG[wirefmt.Service]
}

// With returns the set after the changes. A change without an endpoint removes the service.
// The error is a *codec.LimitError.
func (s Services) With(revision uint64, changes ...wirefmt.Service) (Services, error) {
	if s.Revision = revision; s.tree == nil {
		s.tree = btree.NewG(16, func(a, b wirefmt.Service) bool { return a.Name < b.Name })
	} else {
		s.tree = new(*s.tree).Clone() // clone a copy, because Clone writes to its receiver
	}
	for _, c := range changes {
		apply := s.tree.Delete
		if c.Endpoint != "" {
			apply = s.tree.ReplaceOrInsert
			s.Bytes += wirefmt.ServiceSize(c.Name, c.Endpoint)
		}
		if old, ok := apply(c); ok {
			s.Bytes -= wirefmt.ServiceSize(old.Name, old.Endpoint)
		}
	}
	switch {
	case s.Len() > wirefmt.MaxServices:
		return s, &codec.LimitError{What: "set of services", Unit: "services", Size: s.Len(), Limit: wirefmt.MaxServices}
	case s.Bytes > wirefmt.MaxServiceSet:
		return s, &codec.LimitError{What: "set of services", Size: s.Bytes, Limit: wirefmt.MaxServiceSet}
	}
	return s, nil
}

func (s Services) Len() int {
	if s.tree == nil {
		return 0
	}
	return s.tree.Len()
}

func (s Services) Get(name string) string {
	if s.tree == nil {
		return ""
	}
	service, _ := s.tree.Get(wirefmt.Service{Name: name})
	return service.Endpoint
}

func (s Services) All(yield func(wirefmt.Service) bool) {
	if s.tree != nil {
		s.tree.Ascend(yield)
	}
}

// Weight estimates the set's memory use in bytes.
func (s Services) Weight() int { return s.Bytes + 64*s.Len() }
