package authority

import (
	"context"
	"crypto"
	"encoding/pem"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/trust"
)

// fakeAgent presents the certificate of shown, signs with the key of own, and counts the charters that it receives.
type fakeAgent struct {
	Link
	shown, own *identity.Identity
	charters   int
}

func (a *fakeAgent) Charter(_ context.Context, call admin.CharterCall) (answer admin.CharterAnswer, err error) {
	if call.Signed != nil {
		a.charters++
	}
	answer.Self = trust.Report{Name: a.shown.Name(), Status: stateAlive, Confirmed: true, Certificate: a.shown.Certificate().Raw}
	chain, _ := a.own.TLS().GetCertificate(nil)
	answer.Proof, err = chain.PrivateKey.(crypto.Signer).Sign(nil, call.Challenge(), crypto.Hash(0))
	return answer, err
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// newCluster creates a cluster, and returns its editor and the identity of its first node.
func newCluster(t *testing.T) (*Editor, *identity.Identity) {
	dir, node := t.TempDir(), t.TempDir()
	if err := issued.Begin(dir); err != nil {
		t.Fatal(err)
	}
	o := must(Open(t.Context(), dir, must(pki.NewAuthority("shop", pki.AuthorityConfig{})), t.Logf))
	t.Cleanup(o.Close)
	if err := o.Create(node, "host1", nil); err != nil {
		t.Fatal(err)
	}
	return o, must(identity.Load(node))
}

func TestCharterIsSentOnlyToAuthenticatedUnrevokedNodes(t *testing.T) {
	o, host1 := newCluster(t)
	_, stranger := newCluster(t)
	dir := t.TempDir()
	must(o.signer.Issue(dir, "stolen", pki.Leaf{}))
	stolen := must(identity.Load(dir))

	posing := &fakeAgent{shown: host1, own: stolen}
	foreign := &fakeAgent{shown: stranger, own: stranger}
	revoked := &fakeAgent{shown: stolen, own: stolen}
	honest := &fakeAgent{shown: host1, own: host1}
	if err := o.Connect(t.Context(), posing, foreign, revoked, honest); err != nil {
		t.Fatal(err)
	}
	must(o.Revoke(t.Context(), []string{"node:stolen"}))
	if got := []int{posing.charters, foreign.charters, revoked.charters, honest.charters}; !slices.Equal(got, []int{0, 0, 0, 1}) {
		t.Errorf("the agents received %v charters, want [0 0 0 1]", got)
	}
}

func TestNewAuthorityTrustsOnlyThePKIsOfItsFile(t *testing.T) {
	newAuthority := func() *pki.Authority { return must(pki.NewAuthority("shop", pki.AuthorityConfig{})) }
	o, _ := newCluster(t)
	kept, dropped := newAuthority().Certificate(), newAuthority().Certificate()
	o.draft.Trust(kept)
	o.draft.Trust(dropped)
	must(o.sign())
	dir, text := t.TempDir(), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: kept.Raw})
	must(0, os.WriteFile(o.file(pki.FileAuthority), text, 0o600))
	must(0, issued.Begin(dir))
	next := must(Open(t.Context(), dir, newAuthority(), t.Logf))
	defer next.Close()
	must(o.handOver(next))
	trusted, _ := o.draft.State().Authorities(nil)
	if !slices.ContainsFunc(trusted, kept.Equal) || slices.ContainsFunc(trusted, dropped.Equal) || len(next.extraCAs()) != 1 {
		t.Errorf("the charter trusts %d CAs and the new file has %d extra CAs, want only the kept one", len(trusted), len(next.extraCAs()))
	}
}

func TestInvitationListsReachableSeeds(t *testing.T) {
	o, _ := newCluster(t)
	o.cluster.Nodes = []trust.Report{
		{Name: "a", Status: stateAlive, Addr: "10.0.0.2:1"}, {Name: "down", Status: stateFailed, Addr: "10.0.0.3:1"},
		{Name: "host1", Status: stateAlive, Addr: "10.0.0.1:1"}, {Name: "leaf", Status: stateAlive},
	}
	for _, step := range []struct {
		given, reached, want string
		warns                bool
	}{
		{reached: "127.0.0.1:1 exec:seeds", want: "10.0.0.1:1 10.0.0.2:1", warns: true},
		{reached: "203.0.113.1", want: "203.0.113.1 10.0.0.1:1 10.0.0.2:1"},
		{given: "seed.test", want: "seed.test"},
		{want: "seed.test 10.0.0.1:1 10.0.0.2:1"},
	} {
		warned := false
		o.notice = func(string, ...any) { warned = true }
		request := Request{Seeds: strings.Fields(step.given), Names: []string{"w-*"}, Reached: strings.Fields(step.reached)}
		if got := strings.Join(must(o.invite(request))[0].Seeds, " "); got != step.want || warned != step.warns {
			t.Errorf("%+v: got %s, warned: %v", step, got, warned)
		}
	}
}
