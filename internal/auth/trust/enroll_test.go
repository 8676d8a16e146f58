package trust

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
)

// oneSeed is a Network in which every seed leads to the same node.
type oneSeed struct {
	node      *stub
	downUntil time.Time
	busyUntil time.Time // the seed closes each connection until this time
	dials     *atomic.Int64
}

func (oneSeed) Resolve(context.Context, string) ([]netip.AddrPort, error) {
	return []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:7946")}, nil
}

func (s oneSeed) Dial(ctx context.Context, _ Contact) (net.Conn, error) {
	if time.Now().Before(s.downUntil) {
		return nil, errors.New("the seed is down")
	}
	near, far := net.Pipe()
	if time.Now().Before(s.busyUntil) {
		s.dials.Add(1)
		go func() {
			_, _ = far.Read(make([]byte, 1<<16))
			far.Close()
		}()
		return near, nil
	}
	go s.node.serve(ctx, far)
	return near, nil
}

// enrollment is a cluster with one issuer, and an invitation that is valid for an hour.
type enrollment struct {
	ca         *charter.Editor
	seed       oneSeed
	invitation charter.Invitation
}

func newEnrollment(t *testing.T, name string) *enrollment {
	ca, all := issuers(t, "issuer")
	e := &enrollment{ca: ca, seed: oneSeed{node: all[0]}}
	e.invite(name)
	return e
}

func (e *enrollment) invite(name string) {
	e.invitation = must(e.ca.Invite(charter.Terms{Name: name, Until: time.Now().Add(time.Hour), Seeds: []string{"seed:7946"}}))
	publish(e.ca, e.seed.node)
}

// open starts a node with the invitation, and waits up to a minute for the seed.
func (e *enrollment) open(t *testing.T, dir, name string) (*identity.Identity, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	defer synctest.Wait()
	return Open(ctx, Source{Dir: dir, Name: name, Invitation: e.invitation.Reveal(), Network: e.seed, Log: slog.New(slog.DiscardHandler)})
}

func TestInvitationAdmitsOneMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, dir := newEnrollment(t, "web"), t.TempDir()
		e.seed.downUntil = time.Now().Add(10 * time.Second)
		id := must(e.open(t, dir, ""))
		if err := friend.Of(e.seed.node.id).Remember(id.Certificate().Raw); err != nil || id.Name() != "web" {
			t.Errorf("the certificate of %q: %v", id.Name(), err)
		}
		if _, err := e.open(t, t.TempDir(), ""); !errors.As(err, new(*RejectedError)) {
			t.Errorf("a second machine got %v, want a rejection", err)
		}

		e.seed.downUntil = time.Now().Add(time.Hour)
		if restarted := must(e.open(t, dir, "")); !restarted.Certificate().Equal(id.Certificate()) {
			t.Error("a restart replaced the certificate")
		}
	})
}

func TestInvitationRestoresOnlyLostSeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, dir := newEnrollment(t, "web"), t.TempDir()
		must(e.open(t, dir, ""))
		stored := e.invitation.Seeds
		e.invitation.Seeds = []string{"other:7946"}
		if got := friend.Of(must(e.open(t, dir, ""))).Charter.Seeds(); !slices.Equal(got, stored) {
			t.Errorf("with the trust file, the seeds are %v, want %v", got, stored)
		}

		time.Sleep(2 * time.Hour) // the invitation expires
		check(os.Remove(filepath.Join(dir, charter.FileTrust)))
		if got := friend.Of(must(e.open(t, dir, ""))).Charter.Seeds(); !slices.Equal(got, e.invitation.Seeds) {
			t.Errorf("without the trust file, the seeds are %v, want %v", got, e.invitation.Seeds)
		}
	})
}

func TestLostResponseDoesNotUseUpTheInvitation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnrollment(t, "web")
		issuer, attempts := e.seed.node, 0
		issuer.override = func(caller *x509.Certificate, h hello) answer {
			response := issuer.answer(t.Context(), caller, h)
			if attempts++; attempts == 1 {
				return answer{}
			}
			return response
		}
		if _, err := e.open(t, t.TempDir(), ""); err != nil || attempts != 2 {
			t.Errorf("after %d attempts: got %v, want success after 2", attempts, err)
		}
	})
}

func TestUnusableInvitationIsRejectedWithoutRetries(t *testing.T) {
	for name, invalidate := range map[string]func(*enrollment){
		"expired":         func(*enrollment) { time.Sleep(2 * time.Hour) },
		"withdrawn":       func(e *enrollment) { check(e.ca.Withdraw(e.invitation.Grant())) },
		"revoked pattern": func(e *enrollment) { check(e.ca.Revoke("web-*")) },
		"revoked name":    func(e *enrollment) { check(e.ca.Revoke("web-1")) },
	} {
		synctest.Test(t, func(t *testing.T) {
			e := newEnrollment(t, "web-*")
			invalidate(e)
			publish(e.ca, e.seed.node)
			_, err := e.open(t, t.TempDir(), "web-1")
			rejected, ok := errors.AsType[*RejectedError](err)
			if !ok || rejected.Refusal.OnlyName != (name == "revoked name") {
				t.Errorf("%s: got %v, want a RejectedError", name, err)
			}
		})
	}
}

func TestNewInvitationReplacesOnlyTheIdentityOfTheSameName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, dir := newEnrollment(t, "web"), t.TempDir()
		must(e.open(t, dir, ""))
		e.invite("db")
		if _, err := e.open(t, dir, ""); err == nil {
			t.Error("the invitation for db was accepted in the directory of web")
		}

		check(e.ca.Revoke("web"))
		e.invite("web")
		id := must(e.open(t, dir, ""))
		if err := friend.Of(e.seed.node.id).Remember(id.Certificate().Raw); err != nil {
			t.Errorf("the certificate after the new invitation: %v", err)
		}
	})
}

func TestCertificateForAnotherKeyIsNotAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnrollment(t, "web-*")
		issuer, namesake := e.seed.node, must(e.open(t, t.TempDir(), "web-1"))
		issuer.override = func(_ *x509.Certificate, h hello) answer {
			return issuer.answer(t.Context(), namesake.Certificate(), h)
		}
		if err := Enroll(t.Context(), e.seed, t.TempDir(), "web-1", e.invitation, nil); !errors.Is(err, ErrNoSeed) {
			t.Errorf("got %v, want %v", err, ErrNoSeed)
		}
	})
}

func TestEnrollmentBacksOffFromBusySeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, dir := newEnrollment(t, "web"), t.TempDir()
		e.seed.busyUntil, e.seed.dials = time.Now().Add(61*time.Second), new(atomic.Int64)
		if _, err := e.open(t, dir, ""); !errors.Is(err, ErrNoSeed) || !errors.Is(err, ErrSeedsBusy) || e.seed.dials.Load() > 9 {
			t.Errorf("after %d dials: got %v, want ErrSeedsBusy after at most 9", e.seed.dials.Load(), err)
		}
		must(e.open(t, dir, ""))
	})
}

func TestOnlyOverloadCountsAsBusy(t *testing.T) {
	down, busy := &DialError{io.EOF}, busyError{io.EOF}
	unknown := refusalOf(charter.ErrUnknownGrant)
	for _, c := range []struct {
		errs []error
		want bool
	}{
		{[]error{down, ErrNoAnswer}, false},
		{[]error{down, busy}, true},
		{[]error{refusalOf(busy), down}, true},
		{[]error{busy, unknown}, false},
		{[]error{busy, refusalOf(charter.ErrExpired)}, false},
	} {
		if err := seedsError([]string{"a", "b"}, c.errs); errors.Is(err, ErrSeedsBusy) != c.want {
			t.Errorf("want busy=%v, got %v", c.want, err)
		}
	}
}

// longList is a Network in which every seed has 40 addresses that refuse connections.
type longList struct{ dialed sync.Map }

func (*longList) Resolve(context.Context, string) (addrs []netip.AddrPort, _ error) {
	for i := range byte(40) {
		addrs = append(addrs, netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, i + 1}), 7946))
	}
	return addrs, nil
}

func (l *longList) Dial(_ context.Context, to Contact) (net.Conn, error) {
	l.dialed.Store(to.Addr, nil)
	return nil, errors.New("the seed is down")
}

func TestEnrollmentRetriesReachEveryAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network longList
		for range 300 {
			err := askSeeds(t.Context(), &network, []string{"nodes.example"}, seedGap, new(tls.Config), nil)
			if !errors.Is(err, ErrNoSeed) || !strings.Contains(err.Error(), "tried 4 of 40 addresses") {
				t.Fatalf("got %v, want ErrNoSeed with the number of addresses", err)
			}
		}
		if count := len(maps.Collect(network.dialed.Range)); count != 40 {
			t.Errorf("dialed %d addresses, want all 40", count)
		}
	})
}
