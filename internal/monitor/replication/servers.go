// Package replication describes the servers of a replicated outbox, for the packages that configure or monitor it. It
// does not import Raft, which only the agent links.
package replication

import (
	"slices"
	"strings"
)

// Local is the value of --outbox-at that stores a node's group jobs on its own disk, even if the cluster has a shared
// outbox. It is not a valid node name. A Go worker can also add it to a list of servers.
const Local = ":local"

// Servers returns the sorted node names in a value of --outbox-at. It does not validate them.
func Servers(outboxAt string) []string {
	return slices.DeleteFunc(split(outboxAt), func(name string) bool { return name == Local })
}

// HasLocal reports whether a value of --outbox-at includes Local.
func HasLocal(outboxAt string) bool { return slices.Contains(split(outboxAt), Local) }

func split(outboxAt string) []string {
	if outboxAt == "" {
		return nil
	}
	names := strings.Split(outboxAt, ",")
	for i, name := range names {
		names[i] = strings.TrimSpace(name)
	}
	slices.Sort(names)
	return names
}

// Normalize returns the same string for all equivalent values of --outbox-at.
func Normalize(outboxAt string) string { return strings.Join(split(outboxAt), ",") }
