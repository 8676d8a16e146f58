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

// Network resolves and dials seeds for a process that has no node yet.
type Network interface {
	Resolve(ctx context.Context, seed string) ([]netip.AddrPort, error)
	Dial(context.Context, Contact) (net.Conn, error)
}

// ErrNoSeed means that no seed issued a certificate, for reasons that may be temporary.
var ErrNoSeed = errors.New("no seed has admitted this node")

// ErrSeedsBusy accompanies ErrNoSeed if a seed accepted the connection but did not serve it, and no seed refused for
// another reason. This happens when many nodes start together.
var ErrSeedsBusy = errors.New("the seeds are busy")

// busyError marks an error that may be caused by overload, without changing its text.
type busyError struct{ error }

func (e busyError) Unwrap() []error { return []error{e.error, ErrSeedsBusy} }

// isOverload reports whether a greeting may have failed because the peer is overloaded. Such a peer closes the
// connections that exceed its limits, and responds slowly on the others.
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

// Enroll makes one attempt to turn an invitation into an identity directory. The private key is generated in dir and
// kept there between attempts, so that a lost answer does not use up the invitation. The new identity keeps the
// charter of any former identity in dir, which may be newer than the seed's.
//
// It returns a *RejectedError, ErrNoSeed, or an error if the directory cannot be read or written.
func Enroll(ctx context.Context, network Network, dir, name string, i charter.Invitation, moreSeeds []string) error {
	return enroll(ctx, network, dir, name, i, moreSeeds, false)
}

// enroll implements Enroll. If wereBusy is set, it asks the seeds in random order and with longer delays.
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
		// Merge errors can be ignored: checkIssued fails if anything that it needs was rejected.
		created.known, _, _ = charter.NewState(i.Cluster, []*x509.Certificate{created.authority}).Merge(former.Bundle)
		created.known, _, _ = created.known.Merge(a.Update.Bundle)
		created.nodeCert, err = checkIssued(created.known, request, a.NodeCert, clock)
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

const (
	seedGap      = 300 * time.Millisecond
	busySeedGap  = 5 * time.Second // longer, because each extra request adds to the overload
	maxAddresses = 4
)

// askSeeds requests a certificate from the seeds until accept returns nil. Calls to accept are serialized.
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
		if len(addrs) > maxAddresses { // so that retries reach every address
			rand.Shuffle(len(addrs), func(a, b int) { addrs[a], addrs[b] = addrs[b], addrs[a] })
		}
		inParallel(min(len(addrs), maxAddresses), func(j int) {
			await.Sleep(ctx, time.Duration(j)*gap)
			clock := time.Now().Unix()
			a, err := askSeed(ctx, network, addrs[j], own.Clone(), clock)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && !accepted {
				err = accept(a, clock)
			}
			// Keep the most informative error: a rejection, then a busy address, then an unreachable one.
			_, refused := errs[i].(*Refusal)
			if _, refuses := err.(*Refusal); !refused && (refuses || !errors.Is(errs[i], ErrSeedsBusy)) {
				errs[i] = err
			}
			if err == nil {
				accepted = true
				cancel()
			}
		})
		if _, refused := errs[i].(*Refusal); errs[i] != nil && !refused && len(addrs) > maxAddresses {
			errs[i] = fmt.Errorf("%w (tried %d of %d addresses)", errs[i], maxAddresses, len(addrs))
		}
	})
	if accepted {
		return nil
	}
	return seedsError(seeds, errs)
}

func askSeed(ctx context.Context, network Network, addr netip.AddrPort, own *tls.Config, clock int64) (a answer, err error) {
	c, err := open(ctx, network.Dial, Contact{Addr: addr}, own)
	if err == nil {
		defer c.close()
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
