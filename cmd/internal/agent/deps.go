package agent

import (
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

type backend struct {
	*Agent
	underlay.Substituter
	memory *session.Memory
}

var _ server.Backend = backend{}

// newBackend must be called after the agent's node has started.
func newBackend(a *Agent) backend {
	return backend{
		Agent:       a,
		Substituter: friend.Of(a.Cluster).Router(),
		memory:      session.NewMemory(friend.Of(a.Mail).Budget()),
	}
}

func (b backend) FastPath() session.FastPath { return b.Agent }

func (b backend) SessionMemory() *session.Memory { return b.memory }
