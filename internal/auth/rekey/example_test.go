package rekey_test

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
)

// This example rotates the gossip key of a two-node cluster that uses manually issued certificates.
func Example() {
	ctx := context.Background()
	must := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	root, err := os.MkdirTemp("", "rekey")
	must(err)
	defer os.RemoveAll(root)
	ca, err := pki.NewAuthority("shop", pki.AuthorityConfig{})
	must(err)
	gossipKey := make([]byte, 32)
	rand.Read(gossipKey)

	start := func(name string, seeds ...string) *parley.Node {
		dir := filepath.Join(root, name)
		_, err := ca.Issue(dir, name, pki.Leaf{})
		must(err)
		must(os.WriteFile(filepath.Join(dir, "gossip.key"), []byte(base64.StdEncoding.EncodeToString(gossipKey)), 0o600))
		security, err := cluster.LoadSecurity(dir)
		must(err)
		node, err := parley.Start(parley.Config{
			Bind: "127.0.0.1:0", Seeds: seeds, Cluster: cluster.Config{Security: security},
		})
		must(err)
		must(node.Join(ctx))
		return node
	}
	node1 := start("node1")
	defer node1.Close()
	node2 := start("node2", node1.Addr())
	defer node2.Close()

	id, _, err := friend.Of(node2).Keys().Rotate(ctx)
	must(err)
	report := friend.Of(node2).Keys().List(ctx)
	for _, name := range []string{"node1", "node2"} {
		ids := report[name].IDs
		fmt.Println(name, "has only the new key:", len(ids) == 1 && ids[0] == id)
	}
	// Output:
	// node1 has only the new key: true
	// node2 has only the new key: true
}
