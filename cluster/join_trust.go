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

// This file contains the join steps in which a node with an identity learns about revocations.

// greetAndJoin exchanges charters and revocations with the node at addr (the greeting), and then calls join. Most
// greeting errors are not returned, because join reports the problem better.
func (j *joiner) greetAndJoin(ctx context.Context, addr netip.AddrPort, join func() error) error {
	if j.trust == nil {
		return join()
	}
	prolong := func() { mlnet.ExtendDeadline(ctx, j.settings.profile.retryDial) }
	greeting := mlnet.RepeatStep(ctx, func() error { return j.trust.Greet(ctx, addr, prolong) })
	if cause := contextErrAfter(ctx, greeting); cause != nil {
		return cause
	}
	switch err := greeting.(type) {
	case *trust.DialError:
		return mlnet.Cause(err.Err)
	case *trust.RenewalError:
		return err
	}
	mlnet.Restart(ctx)
	err := join()
	if errors.As(err, new(*CertificateError)) {
		return j.explainByGreeting(err, greeting)
	}
	return err
}

func (j *joiner) explainByGreeting(err, greeting error) error {
	refusal, refused := greeting.(*trust.Refusal)
	if refused && (errors.Is(err, charter.ErrUnknownGrant) || errors.Is(err, charter.ErrUnknownIssuer)) {
		// The peer's refusal to send the charter is why this node cannot verify the peer, so report the refusal
		// instead.
		theirs := explainRejection(j.identity, mlnet.TextRejected+refusal.Reason)
		if e, ok := theirs.(*CertificateError); ok && e.Err == identity.ErrStranger {
			e.Err = err // neither node recognizes the other, and isOtherCA needs the original error
		}
		err = theirs
	}
	if hasCharter(j.identity) && (greeting == nil || errors.Is(greeting, identity.ErrRevoked)) {
		return errors.New(err.Error()) // drop the permanent error type: a renewal, a clock correction or another seed can fix this
	}
	return err
}

// catchUpAround runs attempts, which tries to join the cluster. If the node was alone, catchUpAround also requests the
// revocations that the node missed, and waits for the responses. It reports whether that wait was interrupted.
func (j *joiner) catchUpAround(ctx context.Context, attempts func() []error) (errs []error, interrupted bool) {
	if j.trust == nil || !j.roster.IsAlone() {
		return attempts(), false
	}
	end := j.trust.BeginJoin()
	errs = attempts()
	end()
	return errs, slices.Contains(errs, nil) && j.awaitCatchUp(ctx) != nil
}

// awaitCatchUp waits until a newly joined node has received the revocations that it missed. It then joins any members
// that answered those requests but are not in the member list, because a seed that was revoked or started separately
// may not know them.
func (j *joiner) awaitCatchUp(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(j.ctx, cancel)()
	if err := j.gate.Await(ctx); err != nil {
		return err
	}
	c := j.census()
	alive, others := c.alive, c.peers
	if others > 0 && (j.settings.Observer || j.roster.IsLeaf()) {
		// This leaf or observer has already joined. Joining the remaining members would not help, because only a member
		// can merge two partitions.
		return nil
	}
	remembered := j.peerCache.Members()
	j.attempt(ctx, slices.DeleteFunc(j.trust.Answered(), func(addr netip.AddrPort) bool {
		return alive[addr] || others > 0 && !slices.ContainsFunc(remembered, func(m peercache.Member) bool { return slices.Contains(m.Addrs(), addr) })
	})...)
	return j.gate.Await(ctx)
}
