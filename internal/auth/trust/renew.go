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
	"github.com/parley-mesh/parley/internal/friend"
)

type renewals struct {
	sem     chan struct{}             // held during a renewal
	noticed atomic.Pointer[time.Time] // when this node noticed that a new charter requires a renewal
	failure atomic.Pointer[error]
}

// due returns when this node's certificate should be renewed. renews is false for a manually issued certificate that
// the charter has not adopted.
func (k *Manager) due() (at time.Time, renews bool) {
	known, cert := k.store.State(), k.id.Certificate()
	nodeCert := k.store.NodeCert()
	switch {
	case nodeCert != nil:
		at = known.RenewAt(nodeCert)
	case charter.IsNodeCert(cert): // the file with the renewed certificates was lost, so renew immediately
	case known.Adopted(k.id.Name(), cert) == nil:
		return at, false
	}
	if !at.IsZero() || k.Invalid() != nil {
		k.renewals.noticed.Store(nil)
		return at, true
	}
	// A new charter requires a renewal. Wait for settleTime, so that all nodes have that charter and can verify the new
	// certificate. A short-lived CLI command counts that time from the charter's stamp instead.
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

// settleTime returns a generous estimate of how long a change takes to reach all nodes.
func (k *Manager) settleTime() time.Duration { return 3 * k.cfg.Timeout }

func (k *Manager) isDue() bool {
	at, renews := k.due()
	return renews && !time.Now().Before(at)
}

// Invalid returns why this node's certificate fails the check that peers apply to it, or nil.
func (k *Manager) Invalid() error { return friend.Of(k.id).Remember(k.id.Certificate().Raw) }

func (k *Manager) runRenewals() {
	backoff := await.Backoff{Min: k.cfg.Grace, Max: 15 * k.cfg.Timeout}
	for {
		changed := k.id.Changed()
		var next <-chan time.Time
		switch at, renews := k.due(); {
		case !renews:
		case time.Now().Before(at):
			backoff.Reset()
			next = time.After(min(time.Until(at), backoff.Max)) // check regularly, because timers do not advance during a suspend
		default:
			_ = k.renew(k.ctx, k.dialable(2)...) // Status reports the error; an isolated node renews at its next join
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
	nodeCert, err := k.requestCert(ctx, through)
	if err == nil {
		err = k.store.Use(nodeCert)
	}
	k.renewals.failure.Store(&err)
	k.apply()
	return err
}

func (k *Manager) requestCert(ctx context.Context, through []Contact) (nodeCert *charter.NodeCert, err error) {
	own, clock := k.id.Certificate(), time.Now().Unix()
	if k.holdsIssuersKey() {
		return k.issue(ctx, own, clock)
	}
	_, request, err := k.requestOf(own)
	if err != nil {
		return nil, err
	}
	issuers := k.issuersFor(request.Name)
	if k.Invalid() == nil { // with an invalid certificate, the member list is too stale to use
		nodeCert, err = k.obtain(ctx, own, clock)
		if err == nil {
			return nodeCert, nil
		}
		through = slices.DeleteFunc(through, func(c Contact) bool { return slices.Contains(issuers, c) })
	}
	for _, other := range through {
		nodeCert, failure := k.askFor(ctx, other, request, renewal{Clock: clock})
		if failure == nil {
			return nodeCert, nil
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

// RenewalError means that this node's certificate has expired or is otherwise invalid, and could not be renewed.
type RenewalError struct{ Err error }

func (e *RenewalError) Error() string {
	return "responded, but this node's certificate has expired and was not renewed: " + e.Err.Error()
}

// catchUpAt greets a node before a join or after a suspend. It also asks that node for a due renewal if the certificate
// is invalid, or if this process is a CLI command that may exit soon.
func (k *Manager) catchUpAt(ctx context.Context, to Contact, note func(progress)) (outcome, error) {
	o, err := k.greet(ctx, to, hello{}, note)
	if o.name != "" && o.Refusal.isUnknownIssuer() {
		// The issuer of this node's certificate may have been revoked. The member then sends its charter only together
		// with a new certificate, so request one.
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
