package agent

import (
	"errors"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/charter"
	"github.com/parley-mesh/parley/internal/exposed"
)

// sender is what the advice for a failed call depends on: this node's name, and how its cluster is run.
type sender struct {
	name               string
	hasCharter         bool
	hasPublishedPolicy bool
}

func senderOf(node *cluster.Node) sender {
	s := sender{name: node.Name()}
	if id := node.Identity(); id != nil {
		known := charter.Of(id).State()
		s.hasCharter, s.hasPublishedPolicy = known.Exists(), len(known.Charter().Policy.Text) > 0
	}
	return s
}

// advisePolicy names the policy line that would allow the call.
func (s sender) advisePolicy(op string, to api.Target) api.Advice {
	if op == pipeCommand(to) {
		op = "stream"
	}
	if s.hasPublishedPolicy {
		return api.Advise(`a line "node:%s %s %s" would allow it: publish it with %s, and add it to that node's own file "policy" if it has one`,
			s.name, op, to.Topic, api.Command("ca policy FILE"))
	}
	return api.Advise(`a line "node:%s %s %s" in the file "policy" of its identity would allow it`, s.name, op, to.Topic)
}

// adviseOffer names the rule that would let this node connect to a port whose name is reserved.
func (s sender) adviseOffer(reserved *exposed.ReservedError) api.Advice {
	if s.hasPublishedPolicy {
		return api.Advise(`a line %q would allow it: publish it with %s, and add it to this node's own file "policy" if it has one`,
			reserved.Rule(), api.Command("ca policy FILE"))
	}
	return api.Advise(`a line %q in the file "policy" of this node's identity would allow it`, reserved.Rule())
}

// adviseUnproven is for a member whose certificate is no longer valid.
func (s sender) adviseUnproven(node string, err error) api.Advice {
	switch {
	case errors.Is(err, charter.ErrAuthorityEnded):
		return api.Advise("%s says how to replace the authority", api.Command("doctor"))
	case !s.hasCharter:
		return api.Advise("it needs a new certificate, as %s makes it, unless it was revoked on purpose", api.Command("ca issue "+display.Word(node)))
	case errors.Is(err, identity.ErrExpired):
		return api.Advise("%s on that node says why it is not renewed", api.Command("doctor"))
	}
	return api.Advise("%s admits a new machine of that name", api.Command("ca invite "+display.Word(node)))
}

// adviseIdentity is for a handshake that either side has ended.
func (s sender) adviseIdentity() api.Advice {
	if s.hasCharter {
		return api.Advise("%s says whose certificate is at fault, and %s who is revoked", api.Command("doctor"), api.Command("ca list"))
	}
	return api.Advise("%s tells what a certificate says, and %s makes a new one", api.Command("ca show"), api.Command("ca issue"))
}
