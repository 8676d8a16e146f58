package trust

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// Network leads a process without a node to its seeds.
type Network interface {
	Resolve(ctx context.Context, seed string) ([]netip.AddrPort, error)
	Dial(context.Context, Contact) (net.Conn, error)
}

// ErrNoSeed means that no seed has given a certificate, for reasons that may pass.
var ErrNoSeed = errors.New("no seed has admitted this node")

// ErrSeedsBusy accompanies ErrNoSeed if a seed has accepted the connection but has not served it, as in a mass start, and
// no seed has given another reason.
var ErrSeedsBusy = errors.New("the seeds are busy")

// busyError marks a failure that overload can cause. Its text is that of the failure.
type busyError struct{ error }

func (e busyError) Unwrap() []error { return []error{e.error, ErrSeedsBusy} }

// isOverload reports whether the failure of a greeting can come from an overloaded peer, which closes the connections
// that exceed its limits and is slow on the others.
func isOverload(err error) bool {
	if refusal, ok := err.(*Refusal); ok {
		return refusal.Busy
	}
	if errors.As(err, new(*DialError)) {
		return false
	}
	causes := []error{ErrNoAnswer, errSlow, errBusy, context.DeadlineExceeded, os.ErrDeadlineExceeded, io.EOF, io.ErrUnexpectedEOF, syscall.EPIPE}
	return sockerr.Reset(err) || slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// Enroll makes one attempt to turn an invitation into an identity directory. The private key is made there, and stays
// there between attempts, so that a lost answer does not spend the invitation. The new identity keeps the charter of a
// former one in dir, which may be newer than the seed's.
//
// Errors: *RejectedError, ErrNoSeed, or that the directory cannot be written.
func Enroll(ctx context.Context, network Network, dir, name string, i charter.Invitation, moreSeeds []string) error {
	return enroll(ctx, network, dir, name, i, moreSeeds, false)
}

// enroll is Enroll. If the seeds were busy, it asks them in random order and further apart.
func enroll(ctx context.Context, network Network, dir, name string, i charter.Invitation, moreSeeds []string, wereBusy bool) error {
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
	created := newIdentity{key: key, seeds: i.SeedsWith(moreSeeds)}
	seeds, gap := slices.Concat(moreSeeds, i.Seeds), seedGap
	if wereBusy {
		rand.Shuffle(len(seeds), func(a, b int) { seeds[a], seeds[b] = seeds[b], seeds[a] })
		gap = busySeedGap
	}
	err = askSeeds(ctx, network, seeds, gap, own, func(a answer, clock int64) (err error) {
		created.authority = a.Update.Pinned(i)
		if created.authority == nil {
			return errors.New("it belongs to a cluster with a different CA")
		}
		// The check of the pass fails if something that it needs was rejected.
		created.known, _, _ = charter.NewState(i.Cluster, []*x509.Certificate{created.authority}).Merge(former.Bundle)
		created.known, _, _ = created.known.Merge(a.Update.Bundle)
		created.pass, err = checkIssued(created.known, request, a.NodeCert, clock)
		return err
	})
	if rejected, ok := err.(*RejectedError); ok {
		rejected.Invitation, rejected.Node = i.Name, name
	}
	if err != nil {
		return err
	}
	return created.write(dir)
}

// A seed is asked so long after the one before it, and so many of its addresses are.
const (
	seedGap      = 300 * time.Millisecond
	busySeedGap  = 5 * time.Second // a second request for the same node adds to the load
	maxAddresses = 4
)

// askSeeds asks for a pass until accept takes an answer. It calls accept for one answer at a time.
func askSeeds(ctx context.Context, network Network, seeds []string, gap time.Duration, own *tls.Config, accept func(a answer, clock int64) error) error {
	if len(seeds) == 0 {
		return fmt.Errorf("%w: no seeds were given", ErrNoSeed)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	accepted := false
	errs := make([]error, len(seeds))
	inParallel(len(seeds), func(i int) {
		await.Sleep(ctx, time.Duration(i)*gap)
		var addrs []netip.AddrPort
		addrs, errs[i] = network.Resolve(ctx, seeds[i])
		inParallel(min(len(addrs), maxAddresses), func(j int) {
			await.Sleep(ctx, time.Duration(j)*gap)
			clock := time.Now().Unix()
			a, err := askSeed(ctx, network, addrs[j], own.Clone(), clock)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && !accepted {
				err = accept(a, clock)
			}
			// A reason says more than a busy address, and that says more than a dead one.
			_, refused := errs[i].(*Refusal)
			if _, refuses := err.(*Refusal); !refused && (refuses || !errors.Is(errs[i], ErrSeedsBusy)) {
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
	isSilent := err != nil && (ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded))
	switch {
	case errors.As(err, new(*middlebox.StallError)):
		return a, busyError{&middlebox.StallError{Err: ErrNoAnswer}}
	case isSilent && c != nil:
		return a, busyError{ErrNoAnswer}
	case isSilent:
		return a, ErrNoAnswer
	case isOverload(err):
		return a, busyError{err}
	case err == nil && a.NodeCert == nil:
		return a, cmp.Or(a.Refusal, &Refusal{Reason: "nothing"})
	}
	return a, err
}

func seedsError(seeds []string, errs []error) error {
	var reasons, advice []string
	var isBusy, hasReason bool
	for i, err := range errs {
		refusal, refused := err.(*Refusal)
		isBusy = isBusy || errors.Is(err, ErrSeedsBusy) || refused && refusal.Busy
		hasReason = hasReason || refused && !refusal.Busy
		if refused && refusal.Final {
			return &RejectedError{Seed: seeds[i], Refusal: refusal}
		}
		if refused && refusal.Reason == charter.ErrUnknownGrant.Error() && advice == nil {
			advice = []string{fmt.Sprintf(`if this cluster's CA created the invitation, publish it with "parley ca sync --join %s"`, seeds[i])}
		}
		reasons = append(reasons, fmt.Sprintf("%s: %v", seeds[i], err))
	}
	reasons = append(reasons, advice...)
	err := fmt.Errorf("%w: %s", ErrNoSeed, strings.Join(reasons, "; "))
	if isBusy && !hasReason {
		return busyError{err}
	}
	return err
}
