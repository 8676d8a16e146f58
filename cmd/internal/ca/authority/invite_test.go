package authority

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestRepeatedInvitationKeepsItsTerms(t *testing.T) {
	c, dir := newFakeCluster(t)
	db, web := map[string]string{"role": "db"}, map[string]string{"role": "web"}
	expect := func(r Request, tags map[string]string, issuer bool, notes ...string) {
		t.Helper()
		c.online(dir, func(o *Editor) {
			c.invite(o, r)
			if row := rowOf(o, "db1"); !maps.Equal(row.Tags, tags) || row.Issuer != issuer {
				t.Errorf("got %+v, want the tags %v and issuer=%v", row, tags, issuer)
			}
		})
		c.noted(notes...)
	}
	expired := request("db1")
	expired.Tags, expired.Issuer, expired.Until = db, true, time.Now().Add(-time.Minute)
	expect(expired, db, true)
	expect(request("db1"), db, true, "keeps the settings of its earlier invitation: --issuer --tag role=db")

	retagged := request("db1")
	retagged.Tags = web
	expect(retagged, web, true)
	demoted := request("db1")
	demoted.NoIssuer = true
	expect(demoted, web, false)

	c.online(dir, c.revoke("db1"))
	expect(request("db1"), nil, false, "previously had --tag role=web")
	expect(retagged, web, false)
	c.online(dir, func(o *Editor) { must(o.Withdraw(t.Context(), []string{"db1"})) })
	expect(request("db1"), nil, false, "previously had --tag role=web")
}

func TestRevokedPatternListsWhatItSpares(t *testing.T) {
	c, dir := newFakeCluster(t)
	c.join(dir, request("w-*"), "w-1")
	c.join(dir, request("w-gpu-*"), "w-gpu-1")
	c.join(dir, request("w-named"), "w-named")
	c.online(dir, c.revoke("w-*"))
	c.noted(`"parley ca revoke 'w-gpu-*'"`, "for w-*: w-gpu-1, w-named\n")
	c.online(dir, c.revoke("w-gpu-*"))
	c.online(dir, func(o *Editor) {
		if row := rowOf(o, "w-gpu-1"); row.State != stateRevoked {
			t.Errorf("got %+v, want a revoked node", row)
		}
	})
}

func TestFailedNodesOfAPatternAreNotCounted(t *testing.T) {
	c, dir := newFakeCluster(t)
	c.join(dir, request("w-*"), "w-1")
	c.join(dir, request("db1"), "db1")
	for i := range c.nodes {
		c.nodes[i].Status, c.nodes[i].Confirmed = stateFailed, false
	}
	c.online(dir, func(o *Editor) {
		outcome := must(o.Revoke(t.Context(), nil))
		if !slices.Equal(outcome.Unconfirmed(), []string{"db1"}) || !slices.Equal(outcome.Departed, []string{"w-1"}) {
			t.Errorf("got %+v, want db1 unconfirmed and w-1 departed", outcome)
		}
	})
}

func TestWithdrawalListsTheIssuersThatDoNotEnforceIt(t *testing.T) {
	c, dir := newFakeCluster(t)
	for _, name := range []string{"confirming", "silent"} {
		r := request(name)
		r.Issuer = true
		c.join(dir, r, name)
	}
	c.online(dir, func(o *Editor) { c.invite(o, request("w-*")) })
	withdraw := func() (unenforced error) {
		c.online(dir, func(o *Editor) { unenforced = must(o.Withdraw(t.Context(), []string{"w-*"})).Unenforced })
		return unenforced
	}
	c.offline(dir, func(o *Editor) { must(o.Withdraw(t.Context(), []string{"w-*"})) })
	c.online(dir, func(o *Editor) {
		if row := rowOf(o, "w-*"); !row.Pending {
			t.Errorf("got %+v, want a pending change", row)
		}
	})

	c.nodes[1].Confirmed = false
	err := withdraw()
	if err == nil || !strings.Contains(err.Error(), "reconnect: silent;") {
		t.Errorf("got %v, want the silent issuer listed", err)
	}
	c.nodes[1].Confirmed = true
	if err := withdraw(); err != nil {
		t.Errorf("after both have confirmed: %v", err)
	}
}
