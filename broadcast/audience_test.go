package broadcast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/wiring"
)

func checkScripts(t *testing.T, cases int, prop func(*rapid.T, *scriptedNode)) {
	property.Check(t, cases, func(t *rapid.T) {
		s := anyScript.Draw(t, "script")
		rapid.SyncTest(t, func(t *rapid.T) { prop(t, startScripted(t, s)) })
	})
}

// wantNames checks that got and want contain the same names, ignoring order.
func wantNames(t *rapid.T, what string, got, want []string) {
	t.Helper()
	if got, want := slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want)); !slices.Equal(got, want) {
		t.Fatalf("%s: got %q, want %q", what, got, want)
	}
}

func namesIn(errs map[string]error) []string { return slices.Collect(maps.Keys(errs)) }

// live returns the recipients of a broadcast.
func (s script) live() []string {
	live := s.names(s.group, behavior.isLive)
	if s.group != "" && s.selfInGroup {
		live = append(live, "self")
	}
	return live
}

// askable returns the members that an observer may ask which nodes are down.
func (s script) askable() []string {
	if !s.isObserver {
		return nil
	}
	return slices.DeleteFunc(s.names("", behavior.hasMessenger), func(name string) bool { return s.members[name].isLeaf })
}

// unreached returns the nodes that are known to be down, and whether further nodes may exist.
func (s script) unreached() (nodes []string, isIncomplete bool) {
	nodes = s.names(s.group, oneOf(isDown, justLeft, unfetched))
	asks := len(s.askable()) > 0
	if asks && s.downErr == nil {
		nodes = append(nodes, s.names(s.group, oneOf(wasDownBefore))...)
	}
	return nodes, s.isPartial || asks && s.downErr == errRefused
}

// checkUnreached checks that got lists exactly the script's unreached nodes and the members in leaving.
func checkUnreached(t *rapid.T, n *scriptedNode, got map[string]error, leaving []string) {
	causes := map[behavior]error{isDown: errDown, unfetched: await.ErrNotFetched, wasDownBefore: ErrListedDown}
	want, isIncomplete := n.unreached()
	for _, name := range want {
		if cause := causes[n.members[name].behavior]; got[name] == nil || cause != nil && !errors.Is(got[name], cause) {
			t.Fatalf("%s is unreached because of %v, want %v", name, got[name], cause)
		}
	}
	if target := cmp.Or(n.group, "*"); isIncomplete {
		want = append(want, target)
		err := got[target]
		if !errors.Is(err, wiring.ErrPartialView) || errors.Is(err, errRefused) || strings.Contains(err.Error(), "did not report") == n.isPartial {
			t.Fatalf("the entry for %s is %v, want a partial view with its first reason", target, err)
		}
	}
	wantNames(t, "unreached", namesIn(got), append(want, leaving...))

	askable := n.askable()
	asked := slices.DeleteFunc(slices.Clone(askable), func(name string) bool { return !slices.Contains(n.asked, name) })
	if want := min(len(askable), 3); len(asked) != want || len(n.asked) != want {
		t.Fatalf("asked %q for the nodes that are down, want %d of %q", n.asked, want, askable)
	}
}

// checkResult checks the error of a broadcast. missed lists the recipients that the broadcast did not reach.
func checkResult(t *rapid.T, r Receipt, err error, missed []string) {
	partial, isPartial := errors.AsType[*PartialError](err)
	failed := len(slices.DeleteFunc(slices.Clone(missed), func(name string) bool { return name == "*" || name == "@web" }))
	wantText := fmt.Sprintf("%d of %d members failed", failed, failed+len(r.Handled)+len(r.Written))
	switch {
	case len(missed) == 0 && len(r.Handled) > 0:
		if err != nil {
			t.Fatalf("got %v for %+v, want nil", err, r)
		}
		return
	case len(missed) == 0 && len(r.Written) == 0:
		if !errors.Is(err, ErrAlone) {
			t.Fatalf("got %v for %+v, want %v", err, r, ErrAlone)
		}
		return
	case len(missed) == 0:
		missed, wantText = r.Written, "no handler confirmed"
	case failed == 0:
		wantText = "the list of recipients is incomplete"
	}
	if !isPartial || !strings.Contains(err.Error(), wantText) {
		t.Fatalf("got %v for %+v, want a PartialError with %q", err, r, wantText)
	}
	wantNames(t, "the members in the error", partial.Names(), missed)
}

func TestReceiptAccountsForEveryMemberOnce(t *testing.T) {
	checkScripts(t, 500, func(t *rapid.T, n *scriptedNode) {
		var receipt Receipt
		var err error
		var options []Option
		mustReach := oneOf(isDown, wasDownBefore, unfetched)
		if rapid.Bool().Draw(t, "aliveOnly") {
			options, mustReach = []Option{AliveOnly}, oneOf(unfetched)
		}
		if n.group == "" {
			receipt, err = n.all.Reliable(t.Context(), "t", nil, options...)
		} else {
			receipt, err = n.all.To(t.Context(), n.group, "t", nil, options...)
		}
		wantNames(t, "recipients", n.sentTo, n.live())
		if n.group != "" && len(n.live()) == 0 {
			want := errEmptyGroup
			if n.isPartial {
				want = wiring.ErrPartialView
			}
			if refused := n.all.Stats().ReliableRefused; !errors.Is(err, want) || refused != 1 {
				t.Fatalf("got %v and %d refused calls, want %v and 1", err, refused, want)
			}
			return
		}

		handled := n.names(n.group, oneOf(handles))
		if slices.Contains(n.live(), "self") {
			handled = append(handled, "self")
		}
		failed, leaving := oneOf(fails), oneOf(withdrew, leaves, leavesHandling)
		// If no member confirmed, a leaving member that may have handled the message counts as failed. Otherwise the
		// call would claim that no node has the message.
		if len(handled) == 0 {
			failed, leaving = oneOf(fails, leavesHandling), oneOf(withdrew, leaves)
		}
		wantNames(t, "handled", receipt.Handled, handled)
		wantNames(t, "written", receipt.Written, n.names(n.group, oneOf(lacksMailbox)))
		wantNames(t, "failed", namesIn(receipt.Failed), n.names(n.group, failed))
		checkUnreached(t, n, receipt.Unreached, n.names(n.group, leaving))
		missed := slices.DeleteFunc(namesIn(receipt.Unreached), func(name string) bool {
			m, isNode := n.members[name]
			return isNode && !mustReach(m.behavior)
		})
		checkResult(t, receipt, err, append(missed, namesIn(receipt.Failed)...))
		checkResult(t, receipt, receipt.Complete(), append(namesIn(receipt.Failed), namesIn(receipt.Unreached)...))
	})
}

func TestQueryAudienceIncludesThisNodeAndTheNodesThatAreDown(t *testing.T) {
	checkScripts(t, 500, func(t *rapid.T, n *scriptedNode) {
		live, unreached, err := friend.Of(n.all).Audience(t.Context(), n.group)
		wantLive := n.live()
		if n.group == "" && !n.isObserver {
			wantLive = append(wantLive, "self")
		}
		down, isIncomplete := n.unreached()
		var want error
		switch {
		case len(wantLive)+len(down) > 0:
		case n.group != "" && n.isPartial:
			want = wiring.ErrPartialView
		case isIncomplete:
		case n.group != "":
			want = errEmptyGroup
		default:
			want = ErrAlone
		}
		if !errors.Is(err, want) {
			t.Fatalf("got %v, want %v", err, want)
		}
		wantNames(t, "live", live, wantLive)
		if err == nil {
			checkUnreached(t, n, unreached, nil)
		}
	})
}

func TestMemberReportsTheNodesThatAreDown(t *testing.T) {
	checkScripts(t, 200, func(t *rapid.T, n *scriptedNode) {
		reply, err := n.all.answerDown(t.Context(), "observer", []byte(n.group))
		want := n.names(n.group, oneOf(isDown, justLeft))
		if n.isPartial {
			want = append(want, cmp.Or(n.group, "*"))
		}
		var wantErr error
		if n.group != "" && len(n.live())+len(want) == 0 {
			wantErr = errEmptyGroup
		}
		if !errors.Is(err, wantErr) {
			t.Fatalf("got %v, want %v", err, wantErr)
		}
		for _, name := range n.names(n.group, oneOf(justLeft)) {
			want = append(want, leftMark+name)
		}
		wantNames(t, "reply", strings.FieldsFunc(string(reply), func(r rune) bool { return r == '\n' }), want)
	})
}

// failingTracker is a leaf whose home does not answer.
type failingTracker struct{ clusterNode }

func (failingTracker) AwaitTracked(context.Context, string) error { return errRefused }

func TestNothingIsSentIfTheAudienceIsUnknown(t *testing.T) {
	n := startScripted(t, script{members: map[string]scriptedMember{"m": {behavior: handles, inGroup: true}}})
	n.all.node = failingTracker{n}
	_, reliableErr := n.all.Reliable(t.Context(), "t", nil)
	_, _, queryErr := n.all.queryAudience(t.Context(), "")
	if !errors.Is(reliableErr, errRefused) || !errors.Is(queryErr, errRefused) {
		t.Errorf("without a member list: got %v and %v, want %v", reliableErr, queryErr, errRefused)
	}

	plain := newNetwork(t).add("plain", nil, Config{})
	for group, b := range map[string]*Broadcaster{"no group": n.all, "@unknown": plain.all} {
		_, toErr := b.To(t.Context(), group, "t", nil)
		if _, _, queryErr := b.queryAudience(t.Context(), group); toErr == nil || queryErr == nil {
			t.Errorf("group %q: got %v and %v, want errors", group, toErr, queryErr)
		}
	}
	if len(n.sentTo) > 0 {
		t.Errorf("sent to %q, want nobody", n.sentTo)
	}
}

// changingRoster returns the next of its lists at each call of Expected.
type changingRoster struct {
	clusterNode
	lists []map[string]error
}

func (r *changingRoster) Expected(string, time.Duration) map[string]error {
	list := r.lists[0]
	r.lists = r.lists[1:]
	return list
}

type unlistable struct {
	clusterNode
	t *testing.T
}

func (g unlistable) Recipients(string) map[string]bool {
	g.t.Error("the whole cluster was listed")
	return nil
}

func TestGroupAudienceDoesNotListTheCluster(t *testing.T) {
	n := startScripted(t, script{members: map[string]scriptedMember{
		"full":     {behavior: handles, inGroup: true},
		"bare":     {behavior: lacksMailbox, inGroup: true},
		"outsider": {behavior: handles},
	}})
	b := &Broadcaster{node: unlistable{n, t}}
	live, _, err := b.Members("@web")
	if want := map[string]bool{"full": true, "bare": false}; err != nil || !maps.Equal(live, want) {
		t.Errorf("got %v and %v, want %v", live, err, want)
	}
}

func TestNodeFoundOutsideGroupIsNotUnreached(t *testing.T) {
	n := startScripted(t, script{selfInGroup: true})
	n.all.node = &changingRoster{n, []map[string]error{
		{"outsider": await.ErrNotFetched, "unknown": await.ErrNotFetched, "expired": errDown},
		{"unknown": await.ErrNotFetched},
	}}
	_, unreached, err := n.all.Members("@web")
	if got, want := slices.Sorted(maps.Keys(unreached)), []string{"expired", "unknown"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}
