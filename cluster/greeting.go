package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
)

// This file has the steps of a join at which a node with an identity learns who is revoked.

// greetAndJoin greets the node at addr, and then calls join. Most failures of the greeting are left for that to explain.
// The argument of join is true if the node is known to be of a release that dials back.
func (j *joiner) greetAndJoin(ctx context.Context, addr netip.AddrPort, join func(dialsBack bool) error) error {
	n := j.node
	if n.trust == nil {
		return join(false)
	}
	prolong := func() { mlnet.Prolong(ctx, n.settings.profile.retryDial) }
	greeting := n.trust.Greet(ctx, addr, prolong)
	if cause := endedIn(ctx, greeting); cause != nil {
		return cause
	}
	switch err := greeting.(type) {
	case *trust.DialError:
		return mlnet.Cause(err.Err)
	case *trust.RenewalError:
		return err
	}
	mlnet.Restart(ctx)
	err := join(greeting == nil || n.settings.hasCharter())
	if err == nil && greeting == trust.ErrEarlierRelease && !n.gate.IsOpen() {
		// The seed knows no greetings, so its revocation lists are fetched as a shared state.
		n.revocations.askAt(ctx, addr)
	}
	if errors.As(err, new(*CertificateError)) {
		return j.explainByGreeting(err, greeting)
	}
	return err
}

// explainByGreeting corrects the error of a join that has failed over a certificate.
func (j *joiner) explainByGreeting(err, greeting error) error {
	n := j.node
	refusal, refused := greeting.(*trust.Refusal)
	if refused && (errors.Is(err, charter.ErrUnknownGrant) || errors.Is(err, charter.ErrUnknownIssuer)) {
		// This node cannot check the peer only because that has not given it the charter.
		err = explainRejection(n.identity, mlnet.TextRejected+refusal.Reason)
	}
	if n.settings.hasCharter() && (greeting == nil || errors.Is(greeting, identity.ErrRevoked)) {
		return errors.New(err.Error()) // not permanent: a renewal, a clock that is set or another seed will end it
	}
	return err
}

// catchUpAround runs the attempts of a join. A node that was alone asks for revocations meanwhile, and waits for the
// answers unless ctx interrupts that.
func (j *joiner) catchUpAround(ctx context.Context, attempts func() []error) (errs []error, interrupted bool) {
	if j.node.trust == nil || !j.node.view.isAlone() {
		return attempts(), false
	}
	end := j.node.trust.BeginJoin()
	errs = attempts()
	end()
	return errs, slices.Contains(errs, nil) && j.awaitCatchUp(ctx) != nil
}

// awaitCatchUp ends the join of a node that was alone. It then joins the members that have answered and are not
// listed: the seed may have turned out to be revoked, or have started apart from the others.
func (j *joiner) awaitCatchUp(ctx context.Context) error {
	n := j.node
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)()
	if err := n.gate.Await(ctx); err != nil {
		return err
	}
	c := j.census()
	alive, others := c.alive, c.peers
	if others > 0 && (n.settings.Observer || n.isLeaf()) {
		// Only a member could unite two parts of a cluster.
		return nil
	}
	remembered := j.memory.Members()
	j.attempt(ctx, slices.DeleteFunc(n.trust.Answered(), func(addr netip.AddrPort) bool {
		return alive[addr] || others > 0 && !slices.ContainsFunc(remembered, func(m peercache.Member) bool { return slices.Contains(m.Addrs(), addr) })
	})...)
	return n.gate.Await(ctx)
}
