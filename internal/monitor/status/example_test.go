package status_test

import (
	"context"
	"fmt"
	"log"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

// This example fetches another node's report, which shows the members that the node can reach.
func Example() {
	ctx := context.Background()
	start := func(name string, seeds ...string) *parley.Node {
		node, err := parley.Start(parley.Config{Name: name, Bind: "127.0.0.1:0", Seeds: seeds})
		if err != nil {
			log.Fatal(err)
		}
		if err := node.Join(ctx); err != nil {
			log.Fatal(err)
		}
		return node
	}
	node1 := start("node1")
	defer node1.Close()
	node2 := start("node2", node1.Addr())
	defer node2.Close()

	answer, err := friend.Of(node2).Status().Ask(ctx, "node1", status.Query{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("alive:", answer.Membership.Alive)
	for _, link := range answer.Links {
		fmt.Println("gossip port of", link.Peer, "is", link.Gossip)
	}
	// Output:
	// alive: [node1 node2]
	// gossip port of node2 is open
}
