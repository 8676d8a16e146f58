package parley_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/unicast"
)

// joinCluster starts a node of package cluster on a free loopback port and joins it to its seeds.
func joinCluster(name string, seeds ...string) *cluster.Node {
	node, err := cluster.Start(cluster.Config{Name: name, Bind: "127.0.0.1:0"})
	check(err)
	_, err = node.Bootstrap(context.Background(), seeds...)
	check(err)
	return node
}

// A program that needs only membership can embed package cluster without this package.
func Example_membership() {
	ctx := context.Background()

	node1, err := cluster.Start(cluster.Config{Name: "node1", Bind: "127.0.0.1:0"})
	check(err)
	_, err = node1.Bootstrap(ctx) // no seeds: create a new cluster
	check(err)

	node2, err := cluster.Start(cluster.Config{Name: "node2", Bind: "127.0.0.1:0"})
	check(err)
	_, err = node2.Bootstrap(ctx, node1.Addr())
	check(err)

	for _, member := range node2.Members() {
		fmt.Println(member.Name, member.Status)
	}

	check(node2.Leave(ctx))
	check(node1.Leave(ctx))
	// Output:
	// node1 alive
	// node2 alive
}

// Events reports when members join, change their tags, leave or fail.
func Example_membershipEvents() {
	ctx := context.Background()
	node1 := joinCluster("node1")
	defer node1.Close()

	events := node1.Events(ctx)
	node2 := joinCluster("node2", node1.Addr())

	for e := range events {
		switch {
		case e.Type == cluster.EventLagged:
			fmt.Println("missed events; current members:", node1.Members())
		case e.Member.Name == node1.Name(): // a node also receives events about itself
		case e.Type == cluster.EventJoined:
			fmt.Println(e.Member.Name, "joined")
			check(node2.SetTags(map[string]string{"zone": "west"}))
		case e.Type == cluster.EventUpdated && e.Member.Tags["zone"] != "":
			fmt.Println(e.Member.Name, "is in zone", e.Member.Tags["zone"])
			check(node2.Leave(ctx))
		case e.Type == cluster.EventLeft, e.Type == cluster.EventFailed:
			fmt.Println(e.Member.Name, e.Type)
			return
		}
	}
	// Output:
	// node2 joined
	// node2 is in zone west
	// node2 left
}

// For service discovery, one node advertises the URL of its server and the others look it up.
func Example_serviceDiscovery() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	node1 := joinCluster("node1")
	defer node1.Close()
	node2 := joinCluster("node2", node1.Addr())
	defer node2.Close()

	check(node1.Advertise("api", "https://0.0.0.0:8443/v1"))

	check(node2.WaitForNode(ctx, "node1", "api"))
	endpoint, err := node2.Lookup("node1", "api")
	check(err)
	fmt.Println(endpoint.URL, endpoint.HostPort())
	// Output: https://127.0.0.1:8443/v1 127.0.0.1:8443
}

// Providers follows all nodes that offer a service, for example for client-side load balancing.
func Example_serviceProviders() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	node1 := joinCluster("node1")
	defer node1.Close()
	node2 := joinCluster("node2", node1.Addr())
	defer node2.Close()
	check(node1.Advertise("api", "https://0.0.0.0:8443/v1"))

	for providers := range node2.Providers(ctx, "api") {
		for name, endpoint := range providers {
			fmt.Println(name, endpoint.URL)
		}
		if len(providers) > 0 {
			break // a load balancer would continue
		}
	}
	// Output: node1 https://127.0.0.1:8443/v1
}

// A port from memberlist needs a valid node name, and calls Bootstrap if the list of seeds may be empty.
func Example_portFromMemberlist() {
	ctx := context.Background()
	var seeds []string

	oldName := "10.0.0.5:3320"
	node, err := cluster.Start(cluster.Config{
		Name: strings.ReplaceAll(oldName, ":", "-"),
		Bind: "127.0.0.1:0",
		Tags: map[string]string{"addr": oldName},
	})
	check(err)
	_, err = node.Bootstrap(ctx, seeds...) // seeds may be empty
	check(err)

	for _, member := range node.Members() {
		if member.Status == cluster.Alive {
			fmt.Println(member.Name, member.Tags["addr"])
		}
	}
	check(node.Leave(ctx))
	// Output: 10.0.0.5-3320 10.0.0.5:3320
}

// Package unicast adds messaging by node name to a program that embeds only package cluster.
func Example_clusterAlone() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	mux := unicast.NewMux()
	mux.Func("greet", func(_ context.Context, m unicast.Message) ([]byte, error) {
		return fmt.Appendf(nil, "hello %s at %s", m.Body, m.From), nil
	})
	start := func(name string, seeds ...string) (*cluster.Node, *unicast.Messenger) {
		node, err := cluster.Start(cluster.Config{Name: name, Bind: "127.0.0.1:0", Hidden: true})
		check(err)
		mail, err := unicast.Listen(node, mux, unicast.Config{})
		check(err)
		_, err = node.Bootstrap(ctx, seeds...) // a Hidden node becomes visible here
		check(err)
		return node, mail
	}
	shop, shopMail := start("shop")
	till, tillMail := start("till", shop.Addr())

	reply, err := tillMail.Request(ctx, "shop", "greet", []byte("Ada"))
	check(err)
	fmt.Println(string(reply))

	check(tillMail.Shutdown(ctx)) // before Leave, because running handlers need their peers
	check(till.Leave(ctx))
	check(shopMail.Shutdown(ctx))
	check(shop.Leave(ctx))
	// Output: hello Ada at till
}

// A program that embeds only package cluster handles SIGTERM itself, and shuts down with new contexts.
func Example_clusterAloneStop() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond) // stands in for a signal
	defer cancel()
	node, err := cluster.Start(cluster.Config{Name: "shop", Bind: "127.0.0.1:0"})
	check(err)
	mail, err := unicast.Listen(node, unicast.NewMux(), unicast.Config{})
	check(err)

	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)
	defer stop()
	select {
	case <-ctx.Done():
	case <-node.Done(): // another node has taken the name
		log.Print(node.Err())
	}

	finish, cancelFinish := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancelFinish()
	leave, cancelLeave := context.WithTimeout(context.Background(), 8*time.Second)
	defer cancelLeave()
	check(errors.Join(mail.Shutdown(finish), node.Leave(leave)))
	fmt.Println("stopped")
	// Output: stopped
}
