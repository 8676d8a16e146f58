package doctor

import (
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

var storeEffects = map[string]struct{ failing, damaged string }{
	"outbox": {
		failing: "The node cannot store new messages or record deliveries.",
		damaged: "Messages or results may be lost, and only their senders can recreate them. `parley outbox ls --dead` lists the damaged messages that are still known.",
	},
	"shared_outbox": {
		failing: "The agents that use this node with --outbox-at cannot store jobs for groups.",
		damaged: "Jobs or results may be lost, and only their producers can recreate them. `parley outbox ls --dead` lists the damaged jobs that are still known.",
	},
	"inbox": {
		failing: "Stored messages for this node wait at their senders.",
		damaged: "Messages that were already handled may be handled again.",
	},
	"maps": {
		failing: "Changes to maps are only in memory, and are lost if all nodes that hold them stop.",
		damaged: "The map now contains only the keys that other nodes had. Set any missing keys again.",
	},
	"epoch": {damaged: "No messages were lost, but the disk may be failing."},
}

func describeStore(n *node, s status.Store) string {
	if s.Name == "maps" || s.Name == "epoch" {
		return strings.TrimSuffix(s.Name, "s") + " storage of " + name(n.Name)
	}
	return words(s.Name) + " of " + name(n.Name)
}

func failingStores(e *evidence) (found []Finding) {
	for n := range e.reporters {
		for _, s := range n.Stores {
			f := Finding{Result: Fail, Nodes: []string{n.Name}, Command: command("parley doctor %s", n.Name)}
			effect := storeEffects[s.Name].failing
			switch {
			case s.Disabled != "":
				f.Title = "The " + describeStore(n, s) + " is disabled"
				f.Why = "The cause: " + text(s.Disabled) + ". " + effect + " The rest of the node keeps running."
				f.Do = "On " + name(n.Name) + ", " + longText(s.Remedy) + ". Then check the result:"
				if sentence, move, ok := splitRemedy(s.Remedy); ok {
					f.Do = "On " + name(n.Name) + ", " + longText(sentence) + "."
					f.Command = move
				}
			case s.Remedy != "":
				f.Title = "The file of the " + describeStore(n, s) + " is damaged"
				f.Why = "The error: " + text(s.WriteError) + ". Every read or write that needs the damaged part fails."
				f.Do = "On " + name(n.Name) + ", " + longText(s.Remedy) + ". Then check the result:"
			case s.WriteError != "" && !n.hasFullDisk():
				f.Title = "Writes to the " + describeStore(n, s) + " are failing"
				f.Why = "The last error: " + text(s.WriteError) + ". " + effect
				f.Do = "On " + name(n.Name) + ", check the disk, its quota, and the permissions of the data directory. " +
					"No restart is needed: the finding clears within 30 seconds after the cause is removed. Then check the result:"
			default:
				continue
			}
			found = append(found, f)
		}
	}
	return found
}

func damagedStores(e *evidence) (found []Finding) {
	for n := range e.reporters {
		for _, s := range n.Stores {
			if s.HasDamage() {
				found = append(found, describeDamage(n, s))
			}
		}
	}
	return found
}

func describeDamage(n *node, s status.Store) Finding {
	f := Finding{Result: Warn, Nodes: []string{n.Name}, Title: "The " + describeStore(n, s) + " was damaged"}
	if s.Vanished > 0 {
		f.Title = "The " + describeStore(n, s) + " has lost " + display.Count(int(min(s.Vanished, 1<<30)), "message") + " to damage"
	}
	if len(s.DamagedFiles) == 0 {
		f.Why = fmt.Sprintf("The node has found %s since it started. See its log for details. %s",
			display.Count(int(min(s.Damaged, 1<<30)), "damaged item"), storeEffects[s.Name].damaged)
		f.Do = "Check the disk, and recreate what was lost. Then restart the agent to clear this finding. With systemd, on " + name(n.Name) + ":"
		f.Command = "systemctl restart parley"
		return f
	}
	var arguments []string
	for _, path := range s.DamagedFiles {
		arguments = append(arguments, pathArgument(path))
	}
	f.Why = "Moved aside as " + text(strings.Join(s.DamagedFiles, ", ")) + ". " + storeEffects[s.Name].damaged
	f.Do = "Check the disk, and recreate what was lost. Then clear this finding by moving the damaged files out of the data directory. On " + name(n.Name) + ":"
	f.Command = "mv " + strings.Join(arguments, " ") + " ARCHIVE-DIRECTORY"
	return f
}

// pathArgument returns the path of a damaged file if a shell reads it as a plain word, and otherwise a placeholder.
func pathArgument(path string) string {
	const placeholder = "DAMAGED-FILE"
	if !strings.HasPrefix(path, "/") || !strings.Contains(path, ".damaged-") || display.Argument("_"+path, "") == "" {
		return placeholder
	}
	return path
}
