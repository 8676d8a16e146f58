package agent

import (
	"errors"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
)

// sender holds the facts about this node that the advice for a failed call depends on.
type sender struct {
	name               string
	hasCharter         bool
	hasPublishedPolicy bool
}

func senderOf(node *cluster.Node) sender {
	s := sender{name: node.Name()}
	if id := node.Identity(); id != nil {
		known := friend.Of(id).Charter.State()
		s.hasCharter, s.hasPublishedPolicy = known.Exists(), len(known.Charter().Policy.Text) > 0
	}
	return s
}

func (s sender) advisePolicy(op string, to api.SendOptions) api.Advice {
	switch op { // translate to the operation names that the policy uses
	case pipeCommand(to):
		op = "stream"
	case opDryRun:
		op = api.KindSend
	}
	if s.hasPublishedPolicy {
		return api.Advise(`to allow it, add the line "node:%s %s %s" to the policy with %s, and to that node's local "policy" file if it has one`,
			s.name, op, to.Topic, api.Command("ca policy FILE"))
	}
	return api.Advise(`to allow it, add the line "node:%s %s %s" to the "policy" file in that node's identity directory`, s.name, op, to.Topic)
}

func (s sender) adviseOffer(reserved *wiring.ReservedListenerError) api.Advice {
	if s.hasPublishedPolicy {
		return api.Advise(`to allow it, add the line %q to the policy with %s, and to this node's local "policy" file if it has one`,
			reserved.Rule(), api.Command("ca policy FILE"))
	}
	return api.Advise(`to allow it, add the line %q to the "policy" file in this node's identity directory`, reserved.Rule())
}

func (s sender) adviseUnproven(node string, err error) api.Advice {
	switch {
	case errors.Is(err, charter.ErrCAExpired):
		return api.Advise("run %s to see how to replace the CA", api.Command("doctor"))
	case !s.hasCharter:
		return api.Advise("unless it was revoked on purpose, issue a new certificate with %s", api.Command("ca issue "+display.Word(node)))
	case errors.Is(err, identity.ErrExpired):
		return api.Advise("run %s on that node to see why its certificate is not renewed", api.Command("doctor"))
	}
	return api.Advise("to admit a new machine with that name, run %s", api.Command("ca invite "+display.Word(node)))
}

func (s sender) adviseIdentity() api.Advice {
	if s.hasCharter {
		return api.Advise("run %s to see whose certificate is at fault, and %s to see who is revoked", api.Command("doctor"), api.Command("ca list"))
	}
	return api.Advise("inspect a certificate with %s, or issue a new one with %s", api.Command("ca show"), api.Command("ca issue"))
}
