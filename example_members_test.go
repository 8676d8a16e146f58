package parley_test

import (
	"context"
	"fmt"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

// A node follows the members as they join, change their tags and leave.
func ExampleNode_events() {
	ctx := context.Background()
	node, err := parley.Start(parley.Config{Name: "api-1", Bind: "127.0.0.1:0"})
	check(err)
	defer node.Close()

	events := node.Cluster.Events(ctx) // before Join or Run, so that no member is missed
	check(node.Join(ctx))
	peer := join(parley.Config{Name: "api-2", Seeds: []string{node.Addr()}})
	defer peer.Close()

	zone := ""
	for e := range events {
		switch {
		case e.Type == cluster.EventLagged:
			fmt.Println("events were lost; the members are", node.Cluster.Members())
		case e.Member.Name == node.Name(): // a node gets its own events too
		case e.Type == cluster.EventJoined:
			fmt.Println(e.Member.Name, "has joined")
			check(peer.Cluster.SetTags(map[string]string{"zone": "west"}))
		case e.Type == cluster.EventUpdated && e.Member.Tags["zone"] != zone:
			zone = e.Member.Tags["zone"]
			fmt.Println(e.Member.Name, "is in zone", zone)
			check(peer.Shutdown(ctx))
		case e.Type == cluster.EventLeft, e.Type == cluster.EventFailed:
			fmt.Println(e.Member.Name, "has", e.Type)
			return
		}
	}
	// Output:
	// api-2 has joined
	// api-2 is in zone west
	// api-2 has left
}
