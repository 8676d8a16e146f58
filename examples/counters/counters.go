package main

import (
	"context"
	"errors"
	"log"
	"sync"

	"github.com/parley-mesh/parley"
)

const group = "@counters"

// counters is one member's shard. Only a key's owner counts it, so of two copies the higher is the newer.
type counters struct {
	node *parley.Node

	mu      sync.Mutex
	counts  map[string]int
	settled parley.Group // the latest group for which this member has fetched its counts
}

// hit counts a key. While the key moves, ErrBusy makes the sender wait and choose the owner again.
func (c *counters) hit(_ context.Context, _ parley.Message, key string) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !owns(c.node.Group(group), c.node.Name(), key) || !owns(c.settled, c.node.Name(), key) {
		return 0, parley.ErrBusy
	}
	c.counts[key]++
	return c.counts[key], nil
}

// follow fetches counts from the previous owners after each change, until ctx ends.
func (c *counters) follow(ctx context.Context) {
	for present := range c.node.Watch(ctx, group) {
		for _, member := range c.settled.Members() {
			part, err := parley.Ask[map[string]int](ctx, c.node, member, "fetch", struct{}{})
			if err != nil {
				log.Print("no counts fetched: ", err) // one that has left has sent them; one that crashed has lost them
			}
			c.merge(part)
		}
		c.settle(present)
	}
}

func (c *counters) settle(g parley.Group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.settled = g
}

// fetch answers once this member knows the sender as a member, and so has stopped counting the sender's keys.
func (c *counters) fetch(ctx context.Context, m parley.Message, _ struct{}) (map[string]int, error) {
	for present := range c.node.Watch(ctx, group) {
		if _, isMember := present.Instance(m.From); isMember {
			return c.partOf(present, m.From), nil
		}
	}
	return nil, errors.New("this member has not heard that the sender entered " + group)
}

// leave exits the group and sends all counts to their next owners.
func (c *counters) leave(ctx context.Context) error {
	err := c.node.Exit(ctx, group)
	rest := c.node.Group(group)
	for _, member := range rest.Members() {
		err = errors.Join(err, parley.Send(ctx, c.node, member, "merge", c.partOf(rest, member)))
	}
	return err
}

func (c *counters) partOf(g parley.Group, member string) map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	part := make(map[string]int)
	for key, count := range c.counts {
		if owns(g, member, key) {
			part[key] = count
		}
	}
	return part
}

func (c *counters) merge(part map[string]int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, count := range part {
		c.counts[key] = max(c.counts[key], count)
	}
}

func owns(g parley.Group, member, key string) bool {
	owner, _ := g.Owner(key) // none in an empty group
	return owner == member
}
