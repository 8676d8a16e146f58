package trust

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
)

// renewals is the state of this node's own.
type renewals struct {
	sem     chan struct{}             // the lock
	noticed atomic.Pointer[time.Time] // that a new charter has made the certificate due
	failure atomic.Pointer[error]
}

// due returns when this node's certificate is to be renewed. It reports false for one that only a person renews.
func (k *Manager) due() (at time.Time, renews bool) {
	known, cert := k.store.State(), k.id.Certificate()
	issued2 := k.store.NodeCert()
	switch {
	case issued2 != nil:
		at = known.RenewAt(issued2)
	case charter.IsNodeCert(cert): // the file with its successors is lost
	case known.Adopted(k.id.Name(), cert) == nil:
		return at, false
	}
	if !at.IsZero() || k.Invalid() != nil {
		k.renewals.noticed.Store(nil)
		return at, true
	}
	// A new charter has made it due. It waits until all nodes have that charter, and can check its successor.
	// A command would never see that time, and goes by the authority's clock.
	if k.cfg.Observer && time.Since(known.Charter().Stamp.Time()).Abs() > k.settleTime() {
		return at, true
	}
	noticed := k.renewals.noticed.Load()
	if noticed == nil {
		noticed = new(time.Now())
		k.renewals.noticed.Store(noticed)
	}
	return noticed.Add(k.settleTime()), true
}

// settleTime is how long news takes to reach all nodes, generously.
func (k *Manager) settleTime() time.Duration { return 3 * k.cfg.Timeout }

func (k *Manager) isDue() bool {
	at, renews := k.due()
	return renews && !time.Now().Before(at)
}

// Invalid returns why other nodes reject this node's certificate, or nil.
func (k *Manager) Invalid() error { return k.id.Remember(k.id.Certificate().Raw) }

// runRenewals renews when that is due, until the node stops.
func (k *Manager) runRenewals() {
	backoff := await.Backoff{Min: k.cfg.Grace, Max: 15 * k.cfg.Timeout}
	for {
		changed := k.id.Changed()
		var next <-chan time.Time
		switch at, renews := k.due(); {
		case !renews:
		case time.Now().Before(at):
			backoff.Reset()
			next = time.After(min(time.Until(at), backoff.Max)) // timers stand still while the machine sleeps
		default:
			_ = k.renew(k.ctx, k.dialable(2)...) // Status has the error. A node that is alone renews at its next join
			changed, next = nil, time.After(backoff.Next())
		}
		select {
		case <-changed:
		case <-next:
		case <-k.ctx.Done():
			return
		}
	}
}

// renew gets a new pass, if one is due: from an issuer, or through one of some other nodes.
func (k *Manager) renew(ctx context.Context, through ...Contact) error {
	if !k.isDue() {
		return nil
	}
	select {
	case k.renewals.sem <- struct{}{}:
		defer func() { <-k.renewals.sem }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if !k.isDue() {
		return nil
	}
	issued2, err := k.requestCert(ctx, through)
	if err == nil {
		err = k.store.Use(issued2)
	}
	k.renewals.failure.Store(&err)
	k.apply()
	return err
}

func (k *Manager) requestCert(ctx context.Context, through []Contact) (issued2 *charter.NodeCert, err error) {
	own, clock := k.id.Certificate(), time.Now().Unix()
	if k.holdsIssuersKey() {
		return k.issue(ctx, own, clock)
	}
	_, request, err := k.requestOf(own)
	if err != nil {
		return nil, err
	}
	issuers := k.issuersFor(request.Name)
	if k.Invalid() == nil { // otherwise the member list is that of long ago
		issued2, err = k.obtain(ctx, own, clock)
		if err == nil {
			return issued2, nil
		}
		through = slices.DeleteFunc(through, func(c Contact) bool { return slices.Contains(issuers, c) })
	}
	for _, other := range through {
		issued2, failure := k.askFor(ctx, other, request, renewal{Clock: clock})
		if failure == nil {
			return issued2, nil
		}
		if err == nil {
			err = fmt.Errorf("%s: %w", other, failure)
		}
	}
	if err == nil {
		err = errors.New("no member is alive")
	}
	return nil, err
}

// RenewalError means that this node's certificate has expired, and that it has got no other yet.
type RenewalError struct{ Err error }

func (e *RenewalError) Error() string {
	return "responded, but this node's certificate has expired and was not renewed: " + e.Err.Error()
}

// catchUpAt greets a node before a join or after a sleep. It renews through that node if that cannot wait: without a
// valid certificate, or in a command, which may end soon.
func (k *Manager) catchUpAt(ctx context.Context, to Contact, note func(progress)) (outcome, error) {
	o, err := k.greet(ctx, to, hello{}, note)
	if o.name != "" && o.Refusal.isUnknownIssuer() {
		// The issuer of this node's pass may have been revoked. The member then treats this node as an applicant,
		// and sends the charter that says so only together with a new pass.
		o, err = k.greet(ctx, to, hello{Renew: &renewal{Clock: time.Now().Unix()}}, note)
	}
	switch {
	case o.name == "" || !k.isDue():
	case k.Invalid() != nil:
		if err := k.renew(ctx, to); err != nil {
			return o, &RenewalError{err}
		}
	case k.cfg.Observer:
		briefly, cancel := context.WithTimeout(ctx, k.cfg.Timeout/2)
		defer cancel()
		_ = k.renew(briefly, to) // the next command tries again
	}
	return o, err
}
