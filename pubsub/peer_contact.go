package pubsub

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/unicast"
)

// An instance identifies one incarnation of a node. Its id changes when the node restarts.
type instance struct {
	name string
	id   uint64
}

func (t *Topics) self() instance { return instance{t.node.Name(), t.node.Instance()} }

func (t *Topics) firstCallTime(node string) time.Duration {
	const roundTrips = 5 // TCP, TLS, the SP protocol header, the call, and one to spare

	// Assume this round-trip time until a TCP handshake has measured the real one. With the default
	// Config.InterestWait, Publish then waits up to 2 s for the node.
	const unknownRoundTrip = 200 * time.Millisecond
	return roundTrips * cmp.Or(friend.Of(t.mail).RoundTrip(node), unknownRoundTrip)
}

// presence is the state of an instance according to the member list.
type presence int

const (
	unlisted presence = iota // not in the member list, but may still arrive by gossip
	alive
	down // failed or without a Messenger; may return
	left
	unfetched // this node is a leaf and is still fetching the member's record; returned only by presenceOf
)

func (p presence) mayBeAlive() bool { return p == unlisted || p == alive }

func (p presence) isListed() bool { return p != unlisted && p != unfetched }

// gossipTime is how long gossip may take to announce an instance or its advertisement of Service.
const gossipTime = 10 * time.Second

func (t *Topics) presenceOf(i instance) presence {
	ep, err := t.node.Lookup(i.name, unicast.ServiceRep)
	if err == nil && ep.Instance == i.id {
		return alive
	}
	switch m, ok := t.node.Member(i.name); {
	case !ok && errors.Is(err, cluster.ErrNotFetched):
		return unfetched
	case !ok || m.Instance != i.id:
		// Gossip has not announced this instance yet, or another instance has the same name.
		return unlisted
	case m.Status == cluster.Left:
		return left
	}
	// Look again, because the member's record may have arrived since the first Lookup.
	if ep, err := t.node.Lookup(i.name, unicast.ServiceRep); err == nil && ep.Instance == i.id {
		return alive
	}
	return down
}

// A contact is an instance that this node has learned of, possibly before it appears in the member list.
type contact struct {
	instance
	seen   time.Time
	listed bool // the instance has been in the member list at some point
}

func (t *Topics) newContact(i instance) contact {
	return contact{i, time.Now(), t.presenceOf(i).isListed()}
}

// locate returns the presence of c. An instance that was replaced, was removed from the member list, or did not
// appear in it within gossipTime counts as left.
func (t *Topics) locate(c *contact) presence {
	p := t.presenceOf(c.instance)
	if p == unfetched {
		return unlisted
	}
	if p != unlisted {
		c.listed = true
		return p
	}
	if c.listed || time.Since(c.seen) > gossipTime {
		return left
	}
	return unlisted
}

type instancesByName map[string][]uint64

func (ids instancesByName) add(i instance) { ids[i.name] = append(ids[i.name], i.id) }

func (ids instancesByName) remove(i instance) {
	ids[i.name] = slices.DeleteFunc(ids[i.name], func(id uint64) bool { return id == i.id })
	if len(ids[i.name]) == 0 {
		delete(ids, i.name)
	}
}

// admit limits the size of a table of publishers or subscribers, which currently has size entries. It returns an error
// if i may not be added. Instances in the member list are always admitted. Other instance IDs are unverified, so only a
// few are admitted per name.
func (t *Topics) admit(size int, ids instancesByName, i instance) error {
	const maxPerName = 4
	switch {
	case size < maxContacts && len(ids[i.name]) < maxPerName, t.presenceOf(i).isListed():
		return nil
	case size < maxContacts:
		return notListed(i)
	}
	err := fmt.Errorf("%w: %s has reached its limit of %d pub/sub peers", unicast.ErrBusy, t.node.Name(), maxContacts)
	t.log.Warn("rejected a publisher or subscriber", "peer", i.name, "err", err)
	return err
}

func notListed(i instance) error {
	return fmt.Errorf("%w: this instance of %s is not listed as a member", unicast.ErrBusy, i.name)
}

func abbreviateNames(names []string) string {
	const most = 5
	names = slices.Sorted(slices.Values(names))
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}
