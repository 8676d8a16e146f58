// Package replication describes the servers of a replicated outbox, for the packages that configure or monitor it. It
// does not import Raft, which only the agent links.
package replication

import (
	"slices"
	"strings"
)

// Servers returns the sorted names in a value of --outbox-at. It does not validate them.
func Servers(outboxAt string) []string {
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

// Normalize returns the same string for all values of --outbox-at that list the same servers.
func Normalize(outboxAt string) string { return strings.Join(Servers(outboxAt), ",") }
