package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley"
)

const (
	group        = "@counters"
	handOverTime = 3 * time.Second // Run gives the function half of Config.Grace, which is 4 s
)

type phase int

const (
	joining phase = iota // some members may not know this one yet
	counting
	leaving
)

// counters holds this member's shard of the counters. Only one member counts a key at a time, so of two copies of a
// count, the higher is the newer. The newest copy is always on some member of the group.
type counters struct {
	node *parley.Node

	mu     sync.Mutex
	phase  phase
	counts map[string]int
	views  []parley.Group // the latest group whose counts were fetched, and every later snapshot
}

// hit counts a key. While the key moves, ErrBusy makes the sender wait and choose the owner again.
func (c *counters) hit(_ context.Context, _ parley.Message, key string) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	hasMoved := slices.ContainsFunc(c.views, func(g parley.Group) bool { return !owns(g, c.node.Name(), key) })
	if c.phase != counting || hasMoved {
		return 0, parley.ErrBusy
	}
	c.counts[key]++
	return c.counts[key], nil
}

// follow fetches this member's counts after each change, until ctx is canceled. A further change interrupts the fetch.
func (c *counters) follow(ctx context.Context) {
	var fetching sync.WaitGroup
	defer fetching.Wait()
	interrupt := func() {}
	for view := range c.node.Watch(ctx, group) {
		interrupt()
		fetching.Wait()
		c.mu.Lock()
		c.views = append(c.views, view)
		c.mu.Unlock()

		current, cancel := context.WithCancel(ctx)
		interrupt = cancel
		fetching.Go(func() { c.catchUp(current, view) })
	}
	interrupt()
}

// catchUp asks each member for the counts of the keys that this member owns in view, and then starts counting them.
func (c *counters) catchUp(ctx context.Context, view parley.Group) {
	var parts []map[string]int
	for _, member := range view.Members() {
		part, err := c.ask(ctx, member, view)
		if err != nil {
			return // start over with the next view
		}
		parts = append(parts, part)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, part := range parts {
		c.mergeLocked(part)
	}
	c.views = []parley.Group{view}
	if c.phase == joining {
		c.phase = counting
	}
}

// ask retries until ctx is canceled. No member may be skipped, because a departed member may have
// handed its counts to a member that was already queried.
func (c *counters) ask(ctx context.Context, member string, view parley.Group) (map[string]int, error) {
	for {
		part, err := parley.Ask[map[string]int](ctx, c.node, member, "fetch", view.Members())
		if err == nil {
			return part, nil
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(time.Second):
			log.Print("fetching counts again: ", err)
		}
	}
}

// fetch answers once this member sees the same members as the sender, and so has stopped counting the sender's keys.
func (c *counters) fetch(_ context.Context, m parley.Message, members []string) (map[string]int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	view := c.views[len(c.views)-1]
	if !slices.Equal(view.Members(), members) {
		return nil, parley.ErrBusy
	}
	part := maps.Clone(c.counts)
	maps.DeleteFunc(part, func(key string, _ int) bool { return !owns(view, m.From, key) })
	return part, nil
}

// leave stops counting and hands all counts to a remaining member. Only then does it exit the group, which makes the
// new owners fetch the counts from that member.
func (c *counters) leave(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, handOverTime)
	defer cancel()
	c.mu.Lock()
	c.phase = leaving
	counts := maps.Clone(c.counts)
	c.mu.Unlock()

	if len(counts) > 0 {
		if err := parley.Send(ctx, c.node, group, "inherit", counts, parley.Idempotent); err != nil {
			return fmt.Errorf("%d counts may be lost, since no member of %s has confirmed them: %w", len(counts), group, err)
		}
	}
	return c.node.Exit(ctx, group)
}

// inherit accepts the counts of a member that is leaving. Returning ErrBusy redirects them to another member.
func (c *counters) inherit(_ context.Context, _ parley.Message, counts map[string]int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.phase != counting {
		return parley.ErrBusy
	}
	c.mergeLocked(counts)
	return nil
}

func (c *counters) mergeLocked(part map[string]int) {
	for key, count := range part {
		c.counts[key] = max(c.counts[key], count)
	}
}

func owns(g parley.Group, member, key string) bool {
	owner, _ := g.Owner(key) // empty if the group has no members
	return owner == member
}
