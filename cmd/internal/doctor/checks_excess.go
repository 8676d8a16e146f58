package doctor

// Nodes often share a policy, so equal warnings become one finding.
func excessivePolicies(e *evidence) (found []Finding) {
	nodes := make(map[string][]string)
	for n := range e.reporters {
		for _, w := range n.Warnings {
			if isExcess(w) {
				nodes[w] = append(nodes[w], n.Name)
			}
		}
	}
	for warning, at := range sorted(nodes) {
		f := Finding{
			Result: Warn, Nodes: at, Title: "The policy of " + names(at) + " allows too much",
			Why:     "The cause: " + text(warning) + ", for example because it joins two rules or tries to exclude a topic.",
			Do:      "Correct the file " + name("policy") + " in the identity directory; the node reloads it within ten seconds. To see the fix, run this on the node's machine:",
			Command: "parley agent --check --identity DIRECTORY",
		}
		if isAboutPublishedPolicy(warning) {
			f.Do = "Save the policy with " + name("parley ca policy > policy.txt") + ", correct that line, and publish the file. If the line is still wrong, this command prints the fix:"
			f.Command = "parley ca policy policy.txt"
		}
		found = append(found, f)
	}
	return found
}
