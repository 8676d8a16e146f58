package trust

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
)

var (
	errNotAdopted = errors.New(`the charter does not list its certificate; admit the node with "parley ca invite NAME"`)
	errNoIssuer   = errors.New(`no issuer is alive; start one, or appoint one with "parley ca issuer NAME"`)
)

// obtainTime limits the search for an issuer, so that a seed can report the failure before its caller times out.
const obtainTime = chunkTimeout - 3*time.Second

func (k *Manager) isIssuer() bool {
	return !k.cfg.Observer && k.holdsIssuersKey()
}

func (k *Manager) holdsIssuersKey() bool {
	return k.store.State().Issues(charter.KeyOf(k.id.Certificate().PublicKey))
}

// serveRenewal obtains a certificate for the caller. A request that a member has already forwarded is not forwarded
// again.
func (k *Manager) serveRenewal(ctx context.Context, caller *x509.Certificate, r renewal) (*charter.NodeCert, error) {
	ctx, cancel := context.WithTimeout(ctx, obtainTime)
	defer cancel()
	if r.For == nil {
		return k.obtain(ctx, caller, r.Clock)
	}
	if _, err := k.member(k.store.State(), caller); err != nil {
		return nil, err
	}
	presented, err := x509.ParseCertificate(r.For)
	if err != nil {
		return nil, err
	}
	return k.issue(ctx, presented, r.Clock)
}

// obtain requests a certificate from each live issuer until one succeeds. The issuers are ranked by a hash of the
// requesting node's name, so that all uses of a named invitation normally reach the same issuer, and renewals are
// spread evenly.
func (k *Manager) obtain(ctx context.Context, presented *x509.Certificate, clock int64) (*charter.NodeCert, error) {
	role, request, err := k.requestOf(presented)
	if err != nil {
		return nil, err
	}
	var failures []string
	isBusy := false
	issuers := k.issuersFor(request.Name)
	if grant, _ := k.store.State().GrantOf(request.Serial()); charter.IsPattern(grant.Name) {
		// The uses of a pattern are not recorded, so any issuer will do. Try this node first to save a handshake.
		if i := slices.Index(issuers, Contact{Name: k.id.Name()}); i > 0 {
			issuers[0], issuers[i] = issuers[i], issuers[0]
		}
	}
	for i, issuer := range issuers {
		share := 0.5 // fraction of the remaining time, so that an unresponsive issuer does not use it all
		if i == len(issuers)-1 {
			share = 1
		}
		ctx, cancel := await.Share(ctx, share)
		var nodeCert *charter.NodeCert
		if issuer.Name == k.id.Name() {
			nodeCert, err = k.issue(ctx, presented, clock)
		} else {
			nodeCert, err = k.askFor(ctx, issuer, request, renewal{Clock: clock, For: presented.Raw})
		}
		cancel()
		// Accept a final rejection only for an applicant. For a member, try the other issuers too, so that one
		// compromised issuer cannot block its renewal.
		if err == nil || role == charter.Applicant && refusalOf(err).Final {
			return nodeCert, err
		}
		failures = append(failures, fmt.Sprintf("issuer %s: %v", issuer, err))
		isBusy = isBusy || isOverload(err)
	}
	if len(failures) == 0 {
		return nil, errNoIssuer
	}
	err = errors.New(strings.Join(failures, "; "))
	if isBusy {
		err = busyError{err}
	}
	return nil, err
}

func (k *Manager) requestOf(presented *x509.Certificate) (charter.Role, *charter.NodeCert, error) {
	role, request, err := k.store.Recognize(k.store.State(), presented)
	if err == nil && request == nil {
		err = errNotAdopted
	}
	return role, request, err
}

func (k *Manager) issuersFor(name string) (issuers []Contact) {
	for _, issuer := range k.store.State().Issuers() {
		if m, listed := k.node.Find(issuer); listed && m.Alive && issuer != k.id.Name() {
			issuers = append(issuers, m.Contact)
		}
	}
	if k.isIssuer() {
		issuers = append(issuers, Contact{Name: k.id.Name()})
	}
	rank := func(issuer Contact) []byte { return hashOf([]byte(issuer.Name + " " + name)) }
	slices.SortFunc(issuers, func(a, b Contact) int { return bytes.Compare(rank(a), rank(b)) })
	return issuers
}

func (k *Manager) askFor(ctx context.Context, from Contact, request *charter.NodeCert, r renewal) (*charter.NodeCert, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, briefGreeting, errSlow)
	defer cancel()
	o, err := k.greetWithTimeout(ctx, from, hello{Renew: &r}, 2*k.cfg.Timeout)
	if o.NodeCert == nil && err != nil {
		return nil, err
	}
	nodeCert, err := checkIssued(k.store.State(), request, o.NodeCert, r.Clock)
	if err == nil {
		_, err = k.store.Merge(charter.Bundle{NodeCerts: [][]byte{o.NodeCert}}) // the issuer broadcasts it, so this node need not
	}
	return nodeCert, err
}

func checkIssued(known *charter.State, request *charter.NodeCert, issued []byte, clock int64) (*charter.NodeCert, error) {
	nodeCert, err := charter.ParseNodeCert(request.Cluster, issued)
	if err == nil {
		_, err = known.Check(nodeCert)
	}
	if err != nil {
		return nil, fmt.Errorf("its response is not valid: %v", err) // not wrapped, so that it cannot be mistaken for a final rejection
	}
	life := known.Charter().Lifetime
	switch {
	case nodeCert.Name != request.Name || nodeCert.Grant != request.Grant || !nodeCert.Key.Equal(request.Key):
		return nil, errors.New("it returned the certificate of another node")
	case known.RenewAt(nodeCert).IsZero():
		return nil, errors.New("it returned a certificate from a former issuer")
	case nodeCert.Until().Sub(time.Unix(clock, 0).Add(life)).Abs() > clockTolerance(life)*4/3:
		return nil, fmt.Errorf("it returned a certificate that expires at %s", nodeCert.Until().Format(time.RFC3339))
	}
	return nodeCert, nil
}

// clockTolerance returns how far the clocks of an issuer and a node may differ. With the default lifetime, that is a
// day, which covers a wrong time zone. An issuer whose clock differs by more is skipped, because its certificates could
// expire too early.
func clockTolerance(life time.Duration) time.Duration { return max(life/30, obtainTime) }

func (k *Manager) issue(ctx context.Context, presented *x509.Certificate, clock int64) (*charter.NodeCert, error) {
	role, request, err := k.requestOf(presented)
	if err != nil {
		return nil, err
	}
	if theirs := time.Unix(clock, 0); time.Since(theirs).Abs() > clockTolerance(k.store.State().Charter().Lifetime) {
		return nil, fmt.Errorf("the time on %s is %s, but on %s it is %s; correct the wrong clock",
			request.Name, theirs.UTC().Format(time.RFC3339), k.id.Name(), time.Now().UTC().Format(time.RFC3339))
	}
	if role == charter.Applicant && k.cfg.Gate.Await(ctx) != nil { // catch up first: the invitation may have been used while this node was away
		return nil, errors.New("it has only just rejoined the cluster")
	}
	if role == charter.Applicant {
		if err := k.checkNoEviction(ctx, request); err != nil {
			return nil, err
		}
	}
	nodeCert, updates, err := k.store.Issue(request)
	if err != nil {
		return nil, err
	}
	k.broadcast(nil, updates)
	if role == charter.Applicant {
		const text = "enrolled a node with its invitation"
		k.cfg.Log.Line(text+nodeCert.Name, slog.LevelInfo, text, "peer", nodeCert.Name, "serial", nodeCert.Serial())
	}
	return nodeCert, nil
}

// checkNoEviction fails if the invitation for a single name would take that name from a running node with an
// issuer-signed certificate. It checks the member list, because the charter does not list the nodes that a pattern
// admitted.
func (k *Manager) checkNoEviction(ctx context.Context, request *charter.NodeCert) error {
	if grant, _ := k.store.State().GrantOf(request.Serial()); charter.IsPattern(grant.Name) {
		return nil
	}
	if err := k.node.AwaitName(ctx, request.Name); err != nil {
		return fmt.Errorf("it cannot check whether a node named %s is running: %w", request.Name, err)
	}
	m, listed := k.node.Find(request.Name)
	if !listed || !m.Alive {
		return nil
	}
	if cert := k.store.SealedBy(m.Seal); cert != nil && charter.IsNodeCert(cert) && !request.Key.Equal(charter.KeyOf(cert.PublicKey)) {
		return charter.ErrAdmitted
	}
	return nil
}
