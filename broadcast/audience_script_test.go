package broadcast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
	"pgregory.net/rapid"
)

// A behavior is how a scripted member appears in the member list, and how it responds to a broadcast.
type behavior string

const (
	handles        behavior = "handles"
	fails          behavior = "fails"
	lacksMailbox   behavior = "lacks a mailbox"
	withdrew       behavior = "has just withdrawn its mailbox"
	leaves         behavior = "leaves"
	leavesHandling behavior = "leaves, and may have handled the message"
	isDown         behavior = "is down"
	justLeft       behavior = "has left between two lookups"
	unfetched      behavior = "has services that are not fetched"
	wasDownBefore  behavior = "went down before this node joined"
)

func (b behavior) isLive() bool {
	return b != isDown && b != justLeft && b != unfetched && b != wasDownBefore
}

func (b behavior) hasMessenger() bool { return b.isLive() && b != lacksMailbox && b != withdrew }

type scriptedMember struct {
	behavior behavior
	inGroup  bool
	isLeaf   bool
}

// A script describes a cluster as the node "self" sees it.
type script struct {
	members     map[string]scriptedMember
	group       string // the audience; empty for all members
	selfInGroup bool
	isObserver  bool
	isPartial   bool  // lookups report wiring.ErrPartialView
	downErr     error // returned by members when asked which nodes are down
}

var (
	errEmptyGroup = errors.New("the group has no live member")
	errDeclined   = errors.New("declined")
	errRefused    = errors.New("refused")
)

var anyScript = rapid.Custom(func(t *rapid.T) script {
	s := script{
		members:    make(map[string]scriptedMember),
		group:      rapid.SampledFrom([]string{"", "@web"}).Draw(t, "group"),
		isObserver: rapid.Bool().Draw(t, "isObserver"),
		isPartial:  rapid.Bool().Draw(t, "isPartial"),
		downErr:    rapid.SampledFrom([]error{nil, errDeclined, errRefused}).Draw(t, "downErr"),
	}
	s.selfInGroup = !s.isObserver && rapid.Bool().Draw(t, "selfInGroup")
	behaviors := []behavior{handles, fails, lacksMailbox, withdrew, leaves, leavesHandling, isDown, justLeft, unfetched, wasDownBefore}
	for i := range rapid.IntRange(0, 7).Draw(t, "members") {
		s.members[fmt.Sprint("m", i)] = scriptedMember{
			behavior: rapid.Permutation(behaviors).Draw(t, "behavior")[0],
			inGroup:  rapid.Bool().Draw(t, "inGroup"),
			isLeaf:   rapid.IntRange(0, 3).Draw(t, "isLeaf") == 3,
		}
	}
	return s
})

// names returns the sorted names of the members of group whose behavior satisfies matches. An empty group means all
// members.
func (s script) names(group string, matches func(behavior) bool) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(s.members)) {
		if m := s.members[name]; (group == "" || m.inGroup) && matches(m.behavior) {
			names = append(names, name)
		}
	}
	return names
}

func oneOf(behaviors ...behavior) func(behavior) bool {
	return func(b behavior) bool { return slices.Contains(behaviors, b) }
}

// scriptedNode is a node and a Messenger whose peers follow a script.
type scriptedNode struct {
	*fakeNode
	script

	callsMu sync.Mutex
	sentTo  []string
	asked   []string // the nodes that were asked which nodes are down
}

func startScripted(t testingT, s script) *scriptedNode {
	n := &scriptedNode{fakeNode: newNetwork(t).member("self"), script: s}
	var err error
	if n.all, err = open(n, n, n.got, Config{Logger: slog.New(slog.DiscardHandler)}); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *scriptedNode) record(calls *[]string, node string) {
	n.callsMu.Lock()
	defer n.callsMu.Unlock()
	*calls = append(*calls, node)
}

func (n *scriptedNode) IsObserver() bool        { return n.isObserver }
func (n *scriptedNode) IsLeaf(name string) bool { return n.members[name].isLeaf }

func (n *scriptedNode) Reserve(string, func(context.Context, string, []byte) ([]byte, error)) error {
	return nil
}

func (n *scriptedNode) Recipients(string) map[string]bool {
	recipients := make(map[string]bool)
	for _, name := range n.names("", behavior.isLive) {
		recipients[name] = n.members[name].behavior.hasMessenger()
	}
	return recipients
}

func (n *scriptedNode) Lacks(node, _ string) bool {
	m, ok := n.members[node]
	return ok && m.behavior.isLive() && !m.behavior.hasMessenger()
}

func (n *scriptedNode) Expected(group string, _ time.Duration) map[string]error {
	errs := map[behavior]error{isDown: errDown, unfetched: await.ErrNotFetched}
	expected := make(map[string]error)
	for _, name := range n.names(group, func(b behavior) bool { return b != wasDownBefore }) {
		expected[name] = errs[n.members[name].behavior]
	}
	return expected
}

func (n *scriptedNode) GroupMembers(group string) ([]string, error) {
	names := n.names(group, behavior.isLive)
	if n.selfInGroup {
		names = append(names, n.name)
	}
	switch {
	case n.isPartial:
		return names, wiring.ErrPartialView
	case len(names) == 0:
		return nil, errEmptyGroup
	}
	return names, nil
}

func (n *scriptedNode) SendReserved(_ context.Context, node, _ string, _ []byte) error {
	n.record(&n.sentTo, node)
	if node == n.name || n.members[node].behavior == handles {
		return nil
	}
	return errRefused
}

func (n *scriptedNode) GossipPort() wiring.GossipPort { return scriptedPort{fakePort{n.fakeNode}, n} }

// scriptedPort reaches the members without a Messenger, which have no Broadcaster either.
type scriptedPort struct {
	fakePort
	scripted *scriptedNode
}

func (p scriptedPort) Call(_ context.Context, node string, _ []byte) ([]byte, error) {
	p.scripted.record(&p.scripted.sentTo, node)
	return nil, wiring.ErrNoConsumer
}

// RequestReserved replies with the nodes that are down. The list is deliberately wrong: it also has the live nodes
// and an invalid name.
func (n *scriptedNode) RequestReserved(ctx context.Context, node, _ string, group []byte) ([]byte, error) {
	n.record(&n.asked, node)
	if !await.Sleep(ctx, 9*time.Second) {
		return nil, ctx.Err()
	}
	names := n.names(string(group), func(b behavior) bool { return b != justLeft && b != unfetched })
	return []byte("in valid\n" + strings.Join(names, "\n")), n.downErr
}

func (n *scriptedNode) AwaitTracked(context.Context, string) error {
	if n.isPartial {
		return wiring.ErrPartialView
	}
	return nil
}

func (n *scriptedNode) Mailbox(_ context.Context, node string, _ time.Duration) (uint64, bool) {
	return 1, n.members[node].behavior == withdrew
}

func (n *scriptedNode) IsLeaving(_ context.Context, node string, _ uint64, _ error) (leaving, mayBeHandled bool) {
	b := n.members[node].behavior
	return b == withdrew || b == leaves || b == leavesHandling, b == leavesHandling
}

func (n *scriptedNode) IsDeclined(err error) bool { return errors.Is(err, errDeclined) }
