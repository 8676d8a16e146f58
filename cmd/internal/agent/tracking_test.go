package agent

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/control/api"
)

func startLeafWithoutAHome(t *testing.T) *Agent {
	t.Helper()
	authority, err := pki.NewAuthority("test", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "identity")
	_, issueErr := authority.Issue(dir, "agent", pki.Leaf{})
	id, loadErr := identity.Load(dir)
	keys, keysErr := cluster.NewKeyring(make([]byte, 32))
	if err := errors.Join(issueErr, loadErr, keysErr); err != nil {
		t.Fatal(err)
	}
	return startAgentWith(t, Config{
		Cluster: cluster.Config{Cluster: "test", Leaf: cluster.LeafAlways, Security: &cluster.Security{Identity: id, Keys: keys}, DataDir: t.TempDir()},
		Groups:  []string{"@tills"},
		Maps:    []mapset.Spec{{Name: "flags"}},
	})
}

func TestLeafWithoutAHomeReportsItsPartialView(t *testing.T) {
	t.Parallel()
	a, ctx := startLeafWithoutAHome(t), t.Context()
	hasCode := func(err error, code api.Code) bool {
		f, ok := errors.AsType[*api.Fault](err)
		return ok && f.Code == code
	}
	deliver := func(kind string, to api.SendOptions) (api.Delivery, api.Result, error) {
		to.Topic = api.DefaultTopic
		d := api.Delivery{Kind: kind, SendOptions: to}
		r, err := a.Deliver(ctx, d)
		return d, r, err
	}

	for _, to := range []string{"neighbor", "@printers"} {
		if _, _, err := deliver(api.KindSend, api.SendOptions{Node: to}); !hasCode(err, api.CodeNodeFailed) || !strings.Contains(err.Error(), "cannot look up") {
			t.Errorf("send to %s: got %v, want CodeNodeFailed from the lookup", to, err)
		}
		if _, r, err := deliver(api.KindOutbox, api.SendOptions{Node: to}); err != nil || r.Stored.Receiver != "failed" || r.Stored.Warning == "" {
			t.Errorf("outbox for %s: got %+v, %v; want a failed receiver and a warning", to, r.Stored, err)
		}
	}
	for group, key := range map[string]string{"": "*", "@tills": "@tills"} {
		d, r, err := deliver(api.KindBroadcast, api.SendOptions{Node: group, Reliable: true, Alive: true})
		if err != nil || r.Receipt.Unreached[key].Code != api.CodeNoReply || !hasCode(d.Check(r), api.CodePartial) {
			t.Errorf("broadcast to %s: got %+v, %v; want a partial result", key, r.Receipt, err)
		}
		audience, err := a.Audience(ctx, api.SendOptions{Node: group, Topic: api.DefaultTopic})
		if audience = audience.IncludingDown(); err != nil || !slices.Equal(audience.Nodes, []string{"agent"}) || audience.Unreached[key].Error == "" {
			t.Errorf("query to %s: got %+v, %v; want only the agent, and an unreached entry", key, audience, err)
		}
		if rows, err := a.Groups(ctx, group); err != nil || len(rows) != 2 || rows[1].Node != "*" || rows[1].Error == "" {
			t.Errorf("groups %s: got %+v, %v; want 2 rows, the last an error for *", group, rows, err)
		}
	}
	if r, err := a.Recipients(ctx, api.SendOptions{Node: "@tills"}); err != nil || len(r.Alive) != 1 || len(api.Missed(r.Unreached, true)) != 1 {
		t.Errorf("recipients: got %+v, %v; want 1 alive and 1 missed", r, err)
	}
	if members, err := a.Members(ctx); err != nil || len(members) != 1 || !members[0].Leaf || len(members[0].Homes) > 0 {
		t.Errorf("members: got %+v, %v; want one leaf without homes", members, err)
	}
	if maps := a.Maps().Describe(); maps[0].Sync != api.SyncBehind {
		t.Errorf("maps: got %+v, want SyncBehind", maps)
	}
	if _, err := a.Keys(ctx, api.KeyChange{Do: api.KeysRotate}); !hasCode(err, api.CodeNodeFailed) {
		t.Errorf("keys rotate: got %v, want CodeNodeFailed", err)
	}
}
