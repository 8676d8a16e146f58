package trust

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/middlebox"
)

// Network leads a process without a node to its seeds.
type Network interface {
	Resolve(ctx context.Context, seed string) ([]netip.AddrPort, error)
	Dial(context.Context, Contact) (net.Conn, error)
}

// ErrNoSeed means that no seed has given a certificate, for reasons that may pass.
var ErrNoSeed = errors.New("no seed has admitted this node")

// Enroll makes one attempt to turn an invitation into an identity directory. The private key is made there, and stays
// there between attempts, so that a lost answer does not spend the invitation. The new identity keeps the charter of a
// former one in dir, which may be newer than the seed's.
//
// Errors: *RejectedError, ErrNoSeed, or that the directory cannot be written.
func Enroll(ctx context.Context, network Network, dir, name string, i charter.Invitation, moreSeeds []string) error {
	key, err := pendingKey(dir, i.Grant())
	if err != nil {
		return err
	}
	former, err := readStored(dir)
	if err != nil {
		return err
	}
	request := i.Apply(name, charter.KeyOf(key.Public()))
	own := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{request.DER()}, PrivateKey: key}}}
	made := newIdentity{key: key, seeds: i.SeedsWith(moreSeeds)}
	err = askSeeds(ctx, network, slices.Concat(moreSeeds, i.Seeds), own, func(a answer, clock int64) (err error) {
		made.authority = a.Update.Pinned(i)
		if made.authority == nil {
			return errors.New("it belongs to a cluster with a different CA")
		}
		// The check of the pass fails if something that it needs was rejected.
		made.known, _, _ = charter.NewState(i.Cluster, []*x509.Certificate{made.authority}).Merge(former.Bundle)
		made.known, _, _ = made.known.Merge(a.Update.Bundle)
		made.pass, err = checkIssued(made.known, request, a.Pass, clock)
		return err
	})
	if rejected, ok := err.(*RejectedError); ok {
		rejected.Invitation, rejected.Node = i.Name, name
	}
	if err != nil {
		return err
	}
	return made.write(dir)
}

// A seed is asked so long after the one before it, and so many of its addresses are.
const (
	seedGap      = 300 * time.Millisecond
	maxAddresses = 4
)

// askSeeds asks for a pass until accept takes an answer. It calls accept for one answer at a time.
func askSeeds(ctx context.Context, network Network, seeds []string, own *tls.Config, accept func(a answer, clock int64) error) error {
	if len(seeds) == 0 {
		return fmt.Errorf("%w: no seeds were given", ErrNoSeed)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	accepted := false
	errs := make([]error, len(seeds))
	inParallel(len(seeds), func(i int) {
		await.Sleep(ctx, time.Duration(i)*seedGap)
		var addrs []netip.AddrPort
		addrs, errs[i] = network.Resolve(ctx, seeds[i])
		inParallel(min(len(addrs), maxAddresses), func(j int) {
			await.Sleep(ctx, time.Duration(j)*seedGap)
			clock := time.Now().Unix()
			a, err := askSeed(ctx, network, addrs[j], own.Clone(), clock)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && !accepted {
				err = accept(a, clock)
			}
			if _, refused := errs[i].(*Refusal); !refused { // a reason says more than a dead address
				errs[i] = err
			}
			if err == nil {
				accepted = true
				cancel()
			}
		})
	})
	if accepted {
		return nil
	}
	return seedsError(seeds, errs)
}

func askSeed(ctx context.Context, network Network, addr netip.AddrPort, own *tls.Config, clock int64) (a answer, err error) {
	c, err := open(ctx, network.Dial, Contact{Addr: addr}, own)
	if err == nil {
		defer c.end()
		a, err = c.ask(hello{Renew: &renewal{Clock: clock}})
	}
	switch {
	case errors.As(err, new(*middlebox.StallError)):
		return a, &middlebox.StallError{Err: ErrNoAnswer}
	case err != nil && (ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded)):
		return a, ErrNoAnswer
	case err == nil && a.Pass == nil:
		return a, cmp.Or(a.Refusal, &Refusal{Reason: "nothing"})
	}
	return a, err
}

func seedsError(seeds []string, errs []error) error {
	var reasons, advice []string
	for i, err := range errs {
		refusal, refused := err.(*Refusal)
		if refused && refusal.Final {
			return &RejectedError{Seed: seeds[i], Refusal: refusal}
		}
		if refused && refusal.Reason == charter.ErrUnknownGrant.Error() && advice == nil {
			advice = []string{fmt.Sprintf(`if this cluster's CA created the invitation, publish it with "parley ca sync --join %s"`, seeds[i])}
		}
		reasons = append(reasons, fmt.Sprintf("%s: %v", seeds[i], err))
	}
	reasons = append(reasons, advice...)
	return fmt.Errorf("%w: %s", ErrNoSeed, strings.Join(reasons, "; "))
}
