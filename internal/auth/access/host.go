package access

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Host describes the node on which a Messenger or an SP socket runs.
type Host struct {
	Name     string
	Identity *identity.Identity // nil if the node has none
	Binding  underlay.Binding
	Router   underlay.Router

	// Addr returns the address at which other nodes reach the node. If it is nil, a listener advertises its bound address.
	Addr func() string

	// Overdue lists the nodes whose services could not be fetched in time.
	Overdue func(service string) map[string]error

	// Messengers holds what the node's Messengers share. It belongs to package unicast.
	Messengers atomic.Value
}

// Hosted seals an interface: only a type that embeds a HostField implements it, so a wrapper cannot hide the Host.
type Hosted interface{ host() *Host }

// HostField holds the Host of the struct that embeds it.
type HostField struct{ value Host }

func (f *HostField) host() *Host { return &f.value }

func HostOf(h Hosted) *Host { return h.host() }
