//go:build integration && linux

package netns

import (
	"os"
	"slices"
	"testing"
)

// A server, a cloud machine and three laptops are partly upgraded. TestMixedNetworks in test/released runs this test
// with the released program.
func TestUpgradeAcrossSites(t *testing.T) {
	released := os.Getenv("PARLEY_CHILD_RELEASED_PROGRAM")
	if released == "" {
		t.Skip("needs the released program; run .ci/run mixed")
	}
	t.Parallel()
	for name, old := range map[string][]string{
		"old homes":         {"server", "cloud"},
		"old leaves":        {"a", "b", "c"},
		"old seed and leaf": {"server", "a"},
		"one old leaf":      {"c"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newInternet(t, 8)
			server := w.public("server")
			cloud, mapped := w.cloud("cloud")
			a, house := w.laptop("a")
			b := house.add("b", 11)
			c, _ := w.laptop("c")

			var peers []*peer
			for _, s := range []*station{server, cloud, a, b, c} {
				if slices.Contains(old, s.name) {
					s.program = released
				}
				var flags []string
				if s != server {
					flags = append(flags, "--join", server.IP)
				}
				if s == cloud && s.program == released { // it would be a leaf otherwise
					flags = append(flags, "--advertise", mapped)
				}
				peers = append(peers, s.start(flags...))
			}
			allAnswer(peers...)
			everyPair(peers, (*peer).mustCopy)
		})
	}
}
