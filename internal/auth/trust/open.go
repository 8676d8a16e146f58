package trust

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/fileerr"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
)

// Source specifies where an identity is stored, and how to enroll if there is none yet.
type Source struct {
	Dir        string
	DataDir    string
	Invitation string
	Name       string // needed only to choose a name for a pattern invitation
	Seeds      []string
	Network    Network
	Log        *slog.Logger
}

// attemptTime limits a request to the seeds that is not retried.
const attemptTime = 5 * time.Second

// Open loads an identity. If the directory has none, Open enrolls with the invitation, and waits for a seed until ctx
// is done.
func Open(ctx context.Context, s Source) (*identity.Identity, error) {
	if s.Invitation == "" {
		return s.load(ctx)
	}
	i, err := charter.ParseInvitation(s.Invitation)
	if err != nil {
		return nil, err
	}
	if err := s.accept(ctx, i); err != nil {
		return nil, err
	}
	id, err := s.load(ctx)
	if err == nil && comesFrom(id.Certificate(), i) {
		friend.Of(id).Charter.RestoreSeeds(i)
	}
	return id, err
}

func (s Source) load(ctx context.Context) (*identity.Identity, error) {
	id, expired, err := LoadUnchecked(s.Dir)
	if err != nil {
		return nil, fileerr.Loading(err)
	}
	friend.Of(id).Charter.UseDataDir(s.DataDir)
	if expired != nil && !renewsItself(id) && s.renewAdopted(ctx, id) != nil {
		return nil, expired
	}
	return id, nil
}

// LoadExported loads an agent's identity for a CLI command on the same machine. exported is the result of the agent's
// charter.Store.Export.
func LoadExported(dir string, exported []byte) (*identity.Identity, error) {
	id, expired, err := LoadUnchecked(dir)
	if err == nil {
		err = friend.Of(id).Charter.Import(exported)
	}
	if err == nil && !renewsItself(id) {
		err = expired
	}
	if err != nil {
		return nil, err
	}
	return id, nil
}

// LoadUnchecked is like identity.Load, but accepts an expired certificate, in which case expired is the error that
// Load would return.
func LoadUnchecked(dir string) (id *identity.Identity, expired, err error) {
	return friend.Of(new(identity.Identity)).LoadUnchecked(dir)
}

func renewsItself(id *identity.Identity) bool {
	return charter.IsNodeCert(id.Certificate()) || friend.Of(id).Charter.State().Adopted(id.Name(), id.Certificate()) != nil
}

// renewAdopted asks the seeds to renew an expired certificate that the local charter has not adopted. The cluster may
// have adopted it while the node was away, or the node may be unable to store a charter.
func (s Source) renewAdopted(ctx context.Context, id *identity.Identity) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTime)
	defer cancel()
	holder := friend.Of(id).Charter
	return askSeeds(ctx, s.Network, s.Seeds, seedGap, id.TLS(), func(a answer, clock int64) error {
		_, _ = holder.Merge(a.Update.Bundle) // the checks below fail if anything that they need was rejected
		request := holder.State().Adopted(id.Name(), id.Certificate())
		if request == nil {
			return errNotAdopted
		}
		nodeCert, err := checkIssued(holder.State(), request, a.NodeCert, clock)
		if err != nil {
			return err
		}
		return holder.Use(nodeCert)
	})
}

func (s Source) accept(ctx context.Context, i charter.Invitation) error {
	der, err := readPEM(filepath.Join(s.Dir, pki.FileCertificate))
	if errors.Is(err, fs.ErrNotExist) {
		return s.enroll(ctx, i)
	}
	current, err := x509.ParseCertificate(der)
	if err != nil {
		return nil // load will report the error
	}
	if comesFrom(current, i) {
		return nil
	}
	return s.replace(ctx, i, current)
}

func comesFrom(cert *x509.Certificate, i charter.Invitation) bool {
	nodeCert, err := charter.NodeCertOf(cert)
	return err == nil && nodeCert.Grant == i.Grant()
}

// replace enrolls with a later invitation for the same name, as is needed after a revocation. If the enrollment fails,
// a usable identity is kept, because an outdated invitation in a configuration file must not prevent the node from
// starting.
func (s Source) replace(ctx context.Context, i charter.Invitation, current *x509.Certificate) error {
	cluster, self, err := identity.PeerOf(current)
	if err != nil {
		return nil // load will report the error
	}
	conflict := func(invitationIs string) error {
		return fmt.Errorf("%s contains the identity of %s in cluster %s, but the invitation is %s; "+
			"to keep both, choose another directory with --data-dir or --identity. Otherwise, move that directory away", s.Dir, self.Name, cluster, invitationIs)
	}
	if cluster != i.Cluster || !charter.Matches(i.Name, self.Name) {
		return conflict("for " + i.Name + " in " + i.Cluster)
	}
	s.Name = self.Name
	id, expired, err := LoadUnchecked(s.Dir)
	if err != nil || expired != nil && !renewsItself(id) {
		return s.enroll(ctx, i)
	}
	known := friend.Of(id).Charter.State()
	if !slices.ContainsFunc(slices.Concat(known.Authorities(known.Anchors())), i.Pins) {
		return conflict("from a different CA")
	}
	own, _ := known.GrantOf(self.Serial)
	if offered, isKnown := known.Charter().Grants[i.Grant()]; isKnown && offered.Stamp < own.Stamp {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTime)
	defer cancel()
	if err := Enroll(ctx, s.Network, s.Dir, s.Name, i, s.Seeds); err != nil {
		s.Log.Warn("the invitation was not used; the node keeps its existing identity", "identity", s.Dir, "err", err)
	}
	return nil
}

func (s Source) enroll(ctx context.Context, i charter.Invitation) error {
	name, err := NameFor(i, s.Name)
	if err != nil {
		return err
	}
	backoff := await.Backoff{Min: 250 * time.Millisecond, Max: 5 * time.Second}
	busyBackoff := await.Backoff{Min: 2 * time.Second, Max: 30 * time.Second}
	var last error
	var logged time.Time
	for {
		err := enroll(ctx, s.Network, s.Dir, name, i, s.Seeds, errors.Is(last, ErrSeedsBusy))
		if !errors.Is(err, ErrNoSeed) {
			return err
		}
		if last == nil || ctx.Err() == nil { // an interrupted attempt has no useful error
			last = fmt.Errorf("join with %v: %w", i, err)
		}
		delay := backoff.Next()
		if errors.Is(err, ErrSeedsBusy) {
			// Add jitter, so that nodes that started together do not retry together.
			delay = busyBackoff.Next()
			delay = delay/2 + mathrand.N(delay)
		}
		if !await.Sleep(ctx, delay) {
			return last
		}
		if time.Since(logged) > time.Minute {
			logged = time.Now()
			s.Log.Info("waiting for a seed", "err", last)
		}
	}
}

// NameFor returns the name under which a node uses an invitation. It prefers wanted, and then the host name if that
// matches the invitation. Otherwise it replaces each wildcard with random characters, so that machines made from one
// image get different names.
func NameFor(i charter.Invitation, wanted string) (string, error) {
	host, _ := os.Hostname() // on error, the name is random
	name := wanted
	switch {
	case name != "":
	case charter.Matches(i.Name, host) && codec.ValidName(host) == nil:
		name = host
	default:
		name = strings.ReplaceAll(i.Name, "*", strings.ToLower(rand.Text()[:8]))
	}
	if !charter.Matches(i.Name, name) {
		return "", fmt.Errorf("the invitation is for %s, but this node is named %.80q; omit the name, or use an invitation for that name", i.Name, name)
	}
	return name, codec.ValidName(name)
}
