//go:build integration

package released

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// startReleasedFlagsExample starts the released examples/flags program as the node "old". That program sets a key for
// each line of its input, and prints every change.
func startReleasedFlagsExample(t *testing.T, seed *parley.Node) *harness.Process {
	program := harness.BuildIn(t, latest.source(t), "./examples/flags", "-buildvcs=false")
	old := harness.NewMachine(t).Start(program, "old", "127.0.0.1:0", seed.Addr())
	old.Type("from old\n")
	old.Await(`"from" is "old"`)
	return old
}

func startEmbedded(t *testing.T, name string, seeds ...string) *parley.Node {
	node, err := parley.Start(parley.Config{Name: name, Bind: "127.0.0.1:0", Seeds: seeds, Logger: slog.New(slog.DiscardHandler)})
	check(t, err)
	t.Cleanup(func() { node.Close() })
	check(t, node.Join(t.Context()))
	return node
}

func TestMapSyncsWithReleasedNode(t *testing.T) {
	needHistory(t)
	t.Parallel()
	seed := startEmbedded(t, "seed")
	flags, err := parley.ShareMap[string](seed, "flags")
	check(t, err)
	check(t, flags.SetDefault("colour", "grey"))
	old := startReleasedFlagsExample(t, seed)
	old.Await(`"colour" is "grey"`)

	old.Type("colour red\nfrom\n")
	writes := 0
	testwait.For(t, "the released node's write and deletion arrive during continuous local writes", func() bool {
		writes++
		check(t, flags.Set("busy", fmt.Sprint(writes)))
		colour, _ := flags.Get("colour")
		_, present := flags.Get("from")
		return colour == "red" && !present
	})
	check(t, flags.Set("long", strings.Repeat("x", 100_000)+"y"))
	old.Await(`xy"`)
	check(t, seed.Shutdown(t.Context()))
	old.Await(fmt.Sprintf(`"busy" is "%d"`, writes))
	if log := old.Err(); strings.Contains(log, "shared state") {
		t.Errorf("the released node logged a problem with shared state:\n%s", log)
	}
}

func TestMapIsHandedOverToReleasedNode(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	t.Parallel()
	seed := startEmbedded(t, "seed")
	old, job := startReleasedFlagsExample(t, seed), startEmbedded(t, "job")
	flags, err := parley.ShareMap[string](job, "flags")
	check(t, err)
	check(t, flags.Set("unsent", "here"))
	_, err = job.Cluster.Join(t.Context(), seed.Addr(), addrOf(t, seed, "old"))
	check(t, err)
	check(t, flags.Close()) // prevents the released node from fetching the map, so only the handover can deliver it
	check(t, job.Shutdown(t.Context()))
	old.Await(`"unsent" is "here"`)
}

func addrOf(t *testing.T, node *parley.Node, name string) string {
	check(t, node.Cluster.WaitForNode(t.Context(), name))
	member, _ := node.Cluster.Member(name)
	return fmt.Sprint(member.Addr)
}
