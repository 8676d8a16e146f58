package charter

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// lastStamp is the highest stamp of an entry that drawCharter generates.
const lastStamp = 3

func drawStamp(t *rapid.T) Stamp { return Stamp(rapid.IntRange(1, lastStamp).Draw(t, "stamp")) }

// drawCharter returns a valid charter with up to the given number of decisions. It draws them from so few values that
// two charters often conflict.
func drawCharter(t *rapid.T, decisions int) *Charter {
	c := mergeCharters()
	c.Stamp, c.Lifetime = lastStamp+drawStamp(t), drawFrom(t, "lifetime", Lifetime, 2*Lifetime)
	for range rapid.IntRange(0, decisions).Draw(t, "decisions") {
		n := drawFrom[byte](t, "value", 1, 2, 3)
		g := c.Grants[ID{n}]
		g.Name, g.Stamp = fmt.Sprint("node", n), 1
		switch drawFrom(t, "decision", "revoke", "invite", "close", "key", "appoint", "dismiss", "serial", "copy", "trust", "policy", "gossip") {
		case "revoke":
			c.Revoked[g.Name] = drawStamp(t)
		case "invite":
			c.Grants[ID{n}] = g
		case "close":
			g.Closed = true
			c.Grants[ID{n}] = g
		case "key":
			g.Keys = []Key{{byte(drawStamp(t))}}
			c.Grants[ID{n}] = g
		case "appoint":
			g.Appointed = drawStamp(t)
			c.Grants[ID{n}] = g
		case "dismiss":
			g.Dismissed = drawStamp(t)
			c.Grants[ID{n}] = g
		case "serial":
			c.Serials = []string{fmt.Sprint(n)}
		case "copy":
			c.Copies = []Digest{{n}}
		case "trust":
			c.Trusted = [][]byte{{n}}
		case "policy":
			c.Policy = Policy{drawStamp(t), []byte{n}}
		case "gossip":
			c.GossipKey = GossipKey{drawStamp(t), Digest{n}}
		}
	}
	return c
}

// facts is the model of a charter. It maps each decision to a value, and the greater value wins a conflict.
type facts map[string]string

func factsOf(charters ...*Charter) facts {
	f := make(facts)
	add := func(value any, subject ...any) {
		key := fmt.Sprintln(subject...)
		f[key] = max(f[key], fmt.Sprint(value))
	}
	for _, c := range charters {
		add(fmt.Sprintf("%04d", c.Stamp), "stamp")
		add(int(c.Lifetime/Lifetime), "lifetime")
		add(c.Policy, "policy")
		add(fmt.Sprint(c.GossipKey.Stamp, c.GossipKey.Digest[0]), "gossip key")
		for name, stamp := range c.Revoked {
			add(stamp, "revoked", name)
		}
		for id, g := range c.Grants {
			add(g.Name, "name", id)
			add(g.Closed, "closed", id)
			add(g.Appointed, "appointed", id)
			add(g.Dismissed, "dismissed", id)
			for _, key := range g.Keys {
				add(true, "key", id, key)
			}
		}
		for _, serial := range c.Serials {
			add(true, "serial", serial)
		}
		for _, digest := range c.Copies {
			add(true, "copy", digest[0])
		}
		for _, der := range c.Trusted {
			add(true, "trusted", der)
		}
	}
	return f
}

func jsonOf(value any) string { return string(must(json.Marshal(value))) }

// snapshotOf serializes a state, so that a test can detect in-place modification.
func snapshotOf(s *State) string {
	return jsonOf([]any{s.charter, s.MissingFrom(nil), s.history.encode()})
}

func editionBy(d *Editor, c *Charter) Bundle {
	return Bundle{Editions: []SignedCharter{must(d.signCharter(c))}}
}

func TestMergedChartersKeepEveryDecisionInAnyOrder(t *testing.T) {
	checkProperty(t, 200, func(t *rapid.T) {
		a, b, c := drawCharter(t, 12), drawCharter(t, 12), drawCharter(t, 12)
		inputs := jsonOf([]*Charter{a, b, c})
		all := mergeCharters(a, b, c)
		wantEqual(t, "decisions", factsOf(all), factsOf(a, b, c))
		want := jsonOf(all)
		wantEqual(t, "in another order", jsonOf(mergeCharters(rapid.Permutation([]*Charter{a, b, c}).Draw(t, "order")...)), want)
		wantEqual(t, "in another grouping", jsonOf(mergeCharters(a, mergeCharters(b, c))), want)
		wantEqual(t, "with repetitions", jsonOf(mergeCharters(all, a, all)), want)
		wantEqual(t, "the inputs", jsonOf([]*Charter{a, b, c}), inputs)
	})
}

func TestNodesKeepTheSameEditionsInAnyOrder(t *testing.T) {
	checkProperty(t, 40, func(t *rapid.T) {
		d := NewEditor(newAuthority())
		charters := make(map[string]*Charter)
		latest := mergeCharters()
		var bundles []Bundle
		for range rapid.IntRange(1, 5).Draw(t, "editions") {
			c := drawCharter(t, 3)
			if rapid.Bool().Draw(t, "knows the previous edition") {
				c = mergeCharters(c, latest)
			}
			charters[jsonOf(c)], latest, bundles = c, c, append(bundles, editionBy(d, c))
		}
		var current []*Charter
		for _, c := range charters {
			replaces := func(other *Charter) bool {
				return other.Stamp > c.Stamp && maps.Equal(factsOf(other), factsOf(other, c))
			}
			if !slices.ContainsFunc(slices.Collect(maps.Values(charters)), replaces) {
				current = append(current, c)
			}
		}

		one, other := d.State(), merged(d.State(), rapid.Permutation(bundles).Draw(t, "order")...)
		for _, b := range bundles {
			before := snapshotOf(one)
			next, added, err := one.Merge(b)
			if isNew := next.Digest() != one.Digest(); err != nil || added.IsZero() == isNew || (next.Restrictions() > one.Restrictions()) != isNew {
				t.Fatalf("got %d new editions, restrictions %d after %d and %v, want changed = %v", len(added.Editions), next.Restrictions(), one.Restrictions(), err, isNew)
			}
			wantEqual(t, "the earlier state", snapshotOf(one), before)
			one = next
		}
		wantEqual(t, "decisions", factsOf(one.Charter()), factsOf(slices.Collect(maps.Values(charters))...))
		wantEqual(t, "editions", len(one.editions), len(current))
		wantEqual(t, "forked", one.Forked(), len(current) > 1)
		wantEqual(t, "same charter in another order", one.Summary().SameCharter(other.Summary()), true)
		wantEqual(t, "repetitions leave the state alone", merged(one, bundles...) == one, true)
		wantEqual(t, "nothing is left to send", one.MissingFrom(other.Summary()).IsZero(), true)

		first := merged(d.State(), bundles[0]).Summary()
		var shared Summary
		if one.editions.has(bundles[0].Editions[0].digest("shop")) {
			shared = first.editions()
		}
		wantEqual(t, "summary for an unknown peer", one.SummaryForUnknown(first), slices.Concat(make(Summary, sumsSize), shared))
	})
}

// successorOf makes d's CA hand over to a new CA, and returns the new CA's editor.
func successorOf(d *Editor) *Editor {
	next := NewEditor(d.authority)
	next.handovers = d.handovers
	check(next.HandOver(newAuthority()))
	return next
}

func TestNodeFollowsOnlyTheFirstChainOfHandovers(t *testing.T) {
	checkProperty(t, 25, func(t *rapid.T) {
		root := NewEditor(newAuthority())
		editors := []*Editor{root}
		for range 4 {
			editors = append(editors, successorOf(drawFrom(t, "predecessor", editors...)))
		}
		s, line, inForce := root.State(), root.handovers, []*Charter(nil)
		for range 6 {
			d, c := drawFrom(t, "signer", editors...), drawCharter(t, 3)
			next, _, err := s.Merge(editionBy(d, c))
			switch continues := len(d.handovers) >= len(line) && jsonOf(d.handovers[:len(line)]) == jsonOf(line); {
			case !continues:
				if next != s || err != nil && err != ErrReplaced {
					t.Fatalf("got a changed state (%v) or %v, want the edition of a replaced CA to be ignored", next != s, err)
				}
			case len(d.handovers) > len(line):
				line, inForce = d.handovers, []*Charter{c}
			default:
				inForce = append(inForce, c)
			}
			s = next
			wantEqual(t, "decisions", factsOf(s.Charter()), factsOf(inForce...))

			trusted, retired := s.Authorities(s.Anchors())
			isInLine := func(c *x509.Certificate, h Handover) bool { return bytes.Equal(c.Raw, h.Authority) }
			if len(trusted) != 1 || !slices.EqualFunc(slices.Concat(retired, trusted), line, isInLine) {
				t.Fatalf("got %d trusted and %d retired CAs, want the last and the others of a line of %d", len(trusted), len(retired), len(line))
			}
		}
	})
}

func TestForksAndHandoversAreLimited(t *testing.T) {
	d := NewEditor(newAuthority())
	var forks Bundle
	for n := range maxForks + 1 {
		c := &Charter{Stamp: 1, Lifetime: Lifetime, Serials: []string{fmt.Sprint(n)}}
		forks.Editions = append(forks.Editions, must(d.signCharter(c)))
	}
	if s, _, err := d.State().Merge(forks); s.Exists() || err == nil {
		t.Errorf("a bundle of %d editions: got %v, want an error and no charter", maxForks+1, err)
	}
	full, _, err := d.State().Merge(Bundle{Editions: forks.Editions[1:]})
	next, _, tooMany := full.Merge(Bundle{Editions: forks.Editions[:1]})
	if len(next.editions) != maxForks || err != nil || tooMany == nil {
		t.Errorf("got %d forks and %v, want %d and an error for the next", len(next.editions), cmp.Or(err, tooMany), maxForks)
	}

	s := d.State()
	for len(d.handovers) <= maxHandovers {
		if d = successorOf(d); len(d.handovers) >= maxHandovers {
			_, _, err := s.Merge(editionBy(d, &Charter{Stamp: 1, Lifetime: Lifetime}))
			wantEqual(t, fmt.Sprint("a line of ", len(d.handovers), " CAs is accepted"), err == nil, len(d.handovers) == maxHandovers)
		}
	}
}
