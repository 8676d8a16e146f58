package rekey

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

const (
	// witnesses is how many nodes are asked for their keys, to confirm a change or to catch up.
	witnesses = 5

	// minWitnesses is the number of witnesses below which leaves are asked too. With fewer, a single node could be a
	// majority.
	minWitnesses = 3

	witnessTimeout = 3 * time.Second

	// maxKeys is the capacity of a keyring.
	maxKeys = 8

	// maxAhead is the tolerated skew of another node's clock.
	maxAhead = 5 * time.Minute
)

// chooseWitnesses returns a few nodes with a Messenger, other than except. It prefers members to leaves, which may be
// asleep or on a metered link, and which another leaf can reach only through a home.
func (k *Keys) chooseWitnesses(except string, withLeaves bool) []string {
	var members, leaves []string
	for name, hasMessenger := range k.dir.Recipients(service) { // in random order
		switch {
		case !hasMessenger || name == except:
		case !k.dir.IsLeaf(name):
			members = append(members, name)
		case withLeaves:
			leaves = append(leaves, name)
		}
	}
	if len(members) >= minWitnesses {
		return members[:min(len(members), witnesses)]
	}
	return append(members, leaves[:min(len(leaves), minWitnesses-len(members))]...)
}

// witness asks nodes for their keys. The error reports those that failed to respond and are still members.
func (k *Keys) witness(ctx context.Context, nodes []string) (answers []answer, err error) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	var (
		mu sync.Mutex
		wg sync.WaitGroup
	)
	silent := make(map[string]error)
	for _, name := range nodes {
		wg.Go(func() {
			a, failed := k.ask(ctx, name, keyCall{Op: opFetch})
			mu.Lock()
			defer mu.Unlock()
			if failed != nil {
				silent[name] = failed
			} else {
				a.from = name
				answers = append(answers, a)
			}
		})
	}
	wg.Wait()
	if len(silent) > 0 {
		now := k.dir.Recipients(service)
		for name, failed := range silent {
			if _, there := now[name]; there {
				err = errors.Join(err, fmt.Errorf("%s: %w", name, failed))
			}
		}
	}
	return answers, err
}

// confirm asks other nodes to confirm a request to use or remove a key. A malicious node could otherwise lock this
// node out, by making it encrypt with a key that no other node has, or remove the key that all others use.
func (k *Keys) confirm(ctx context.Context, from string, c keyCall) error {
	if c.Op != opUse && c.Op != opRemove {
		return nil
	}
	own, err := k.apply(keyCall{Op: opFetch})
	at := slices.Index(own.IDs, c.ID)
	if err != nil || at < 0 {
		return err // if the key is unknown, the keyring reports that later
	}
	key := own.Keys[at]
	answers, err := k.witness(ctx, k.chooseWitnesses(from, true))
	if len(answers) == 0 {
		return err // err is nil if there are no other nodes to ask
	}
	agree := 0
	for _, a := range answers {
		if c.Op == opUse && has(a.Keys, key) || c.Op == opRemove && !bytes.Equal(a.Keys[0], key) {
			agree++
		}
	}
	switch {
	case 2*agree > len(answers):
		return nil
	case c.Op == opUse:
		return fmt.Errorf("it will not use key %s: of %d "+wiretext.OtherNodes+", only %d have that key", c.ID, len(answers), agree)
	default:
		return fmt.Errorf("it will not remove key %s: of %d "+wiretext.OtherNodes+", %d use that key", c.ID, len(answers), len(answers)-agree)
	}
}

// CatchUp queries up to five members for their keys, and adopts those keys if this node has missed a change.
// The key that most recently became primary wins; if no key was ever replaced, the majority's key wins. Keys
// calls CatchUp automatically when gossip cannot be decrypted or the keyring holds several keys.
//
// CatchUp reports whether it adopted a key. It returns an error if there are other members and none responded.
//
// A single member must not be able to impose a key, because it could lock this node out. However, that member may be
// the only one that saw a rotation. This node therefore adopts the key only if at least half of the other responding
// members have it or are willing to adopt it. Until then, it announces that it is willing.
func (k *Keys) CatchUp(ctx context.Context) (changed bool, err error) {
	if k.hasCharter() {
		return false, nil
	}
	own, err := k.apply(keyCall{Op: opFetch})
	if err != nil {
		return false, err
	}
	// A leaf asks no other leaves, because it needs the current key to reach them.
	votes, err := k.witness(ctx, k.chooseWitnesses("", !k.dir.IsLeaf(k.dir.Name())))
	k.mu.Lock()
	defer k.mu.Unlock()
	k.next = nil
	if len(votes) == 0 {
		if err == nil && len(k.dir.Recipients(service)) > 0 {
			err = errors.New("no other member runs a Messenger")
		}
		return false, err
	}
	if !slices.Equal(k.ring.IDs(), own.IDs) || k.hasCharter() { // the keyring was changed during the query
		return false, nil
	}
	for _, c := range k.candidates(own, votes) {
		switch {
		case bytes.Equal(c.Key, own.Keys[0]):
			return false, k.forgetOldLocked(own, votes)
		case 2*c.followers >= len(votes)-1 && (len(votes) > 1 || err == nil): // a single vote is not enough if the others timed out
			if err := k.ring.Replace(timeOf(c.Since), ringOf(c.Key, votes)...); err != nil {
				return false, fmt.Errorf("rekey: catch up: %w", err)
			}
			return true, nil
		case k.next == nil:
			k.next = &c.version
		}
	}
	return false, nil
}

// forgetOldLocked removes the secondary keys that no witness has, for example after this node missed the end of a
// rotation. A newly added key may not have reached the others yet, so a key must be missing in two consecutive checks.
// k.mu is held.
func (k *Keys) forgetOldLocked(own answer, votes []answer) (err error) {
	var unshared []string
	for i, key := range own.Keys {
		if i == 0 || slices.ContainsFunc(votes, func(a answer) bool { return has(a.Keys, key) }) {
			continue
		}
		if id := own.IDs[i]; slices.Contains(k.unshared, id) {
			err = errors.Join(err, k.ring.Remove(id))
		} else {
			unshared = append(unshared, id)
		}
	}
	k.unshared = unshared
	return err
}

// A candidate is a key that this node could make primary. Its Since and age come only from nodes that the policy allows
// to change this node's keys, except that a Since reported by a majority also counts.
type candidate struct {
	version
	reported  []int64 // the Since values reported by the nodes that use the key
	age       int64   // uptime of the oldest node that uses the key
	followers int     // witnesses that have the key or would adopt it, minus one
}

// candidates returns the keys that this node and the witnesses use or would adopt, newest first. Ties, as with the
// initial key of a cluster, go to the key with more users, and then to the key of the oldest node. Keys are compared
// by value, because IDs could be forged.
func (k *Keys) candidates(own answer, votes []answer) []*candidate {
	all := make(map[string]*candidate)
	of := func(key []byte) *candidate {
		c := all[string(key)]
		if c == nil {
			c = &candidate{Key: key, followers: -1}
			all[string(key)] = c
		}
		return c
	}
	for _, a := range append(votes, own) {
		may := a.from == "" || k.dir.AllowsMember(a.from, "request", protocol.TopicKeys)
		c, since := of(a.Keys[0]), plausible(a.Since)
		c.reported = append(c.reported, since)
		if may {
			c.Since, c.age = max(c.Since, since), max(c.age, a.Age)
		}
		if may && a.Next != nil {
			next := of(a.Next.Key)
			next.Since = max(next.Since, plausible(a.Next.Since))
		}
	}
	for _, c := range all {
		slices.Sort(c.reported)
		if most := len(votes)/2 + 1; most > 1 && len(c.reported) >= most {
			c.Since = max(c.Since, c.reported[len(c.reported)-most])
		}
		for _, a := range votes {
			if has(a.Keys, c.Key) || a.Next != nil && bytes.Equal(a.Next.Key, c.Key) {
				c.followers++
			}
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *candidate) int {
		return -cmp.Or(cmp.Compare(a.Since, b.Since), cmp.Compare(len(a.reported), len(b.reported)), cmp.Compare(a.age, b.age))
	})
}

// ringOf returns a keyring with key as the primary key. It adds the secondary keys that are held by most of the nodes
// whose primary is key.
func ringOf(key []byte, votes []answer) [][]byte {
	keys, users := [][]byte{key}, 0
	holders := make(map[string]int)
	for _, a := range votes {
		if bytes.Equal(a.Keys[0], key) {
			users++
			for _, other := range a.Keys[1:] {
				holders[string(other)]++
			}
		}
	}
	for other, n := range holders {
		if 2*n > users && other != string(key) && len(keys) < maxKeys {
			keys = append(keys, []byte(other))
		}
	}
	return keys
}

// plausible returns a time reported by another node, or 0 if it is too far in the future. A malicious node could
// otherwise install a key that no later key can replace.
func plausible(since int64) int64 {
	if since > time.Now().Add(maxAhead).UnixMilli() {
		return 0
	}
	return since
}

func timeOf(since int64) time.Time {
	if since == 0 {
		return time.Time{}
	}
	return time.UnixMilli(since)
}

func has(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(other []byte) bool { return bytes.Equal(key, other) })
}
