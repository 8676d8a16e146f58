package parley_test

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/identity"
)

// join starts a node on a free loopback port and joins it to its seeds.
func join(cfg parley.Config) *parley.Node {
	cfg.Bind = "127.0.0.1:0"
	node, err := parley.Start(cfg)
	check(err)
	check(node.Join(context.Background()))
	return node
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// The error reports whether the message was delivered. A handler returns a Failure to give its caller an error code.
func ExampleSend() {
	ctx := context.Background()
	type Order struct{ Item string }

	mux := parley.NewMux()
	parley.Receive(mux, "order", func(_ context.Context, m parley.Message, order Order) error {
		return &parley.Failure{Code: "sold_out", Text: "no " + order.Item + " is left"}
	})
	node := join(parley.Config{Name: "shop", Handler: mux})
	defer node.Close()

	err := parley.Send(ctx, node, "shop", "order", Order{Item: "tea"})
	if failure, ok := errors.AsType[*parley.Failure](err); ok {
		fmt.Println(failure.Code)
	}
	var e *parley.Error
	if errors.As(err, &e) && e.Outcome == parley.NotDelivered {
		fmt.Println("safe to retry")
	}
	// Output: sold_out
}

// Comparing each Group with the previous one shows which keys have moved, and from where.
func ExampleNode_Watch() {
	ctx := context.Background()
	node := join(parley.Config{Name: "a"})
	defer node.Close()
	b := join(parley.Config{Name: "b", Seeds: []string{node.Addr()}})
	defer b.Close()
	check(node.Enter("cache"))

	// The first handover makes b enter the group, and the second stops the watch.
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	handOver := func(key string, from, to []string) {
		fmt.Println(key, "moves from", from, "to", to)
		if len(to) == 2 {
			stop()
		}
		check(b.Enter("cache"))
	}

	var previous parley.Group
	for group := range node.Watch(ctx, "@cache") {
		handOver("tea", previous.Owners("tea", 2), group.Owners("tea", 2))
		previous = group
	}
	// Output:
	// tea moves from [] to [a]
	// tea moves from [a] to [a b]
}

// Run joins the cluster, calls the service's main loop, and shuts the node down gracefully.
func ExampleNode_Run() {
	ctx, stop := context.WithCancel(context.Background()) // a service is stopped by SIGTERM instead
	defer stop()
	var seeds []string
	mux := parley.NewMux()
	work := func(ctx context.Context) {
		stop()
		<-ctx.Done()
	}

	node, err := parley.Start(parley.Config{Name: "shop", Bind: "127.0.0.1:0", Seeds: seeds, Handler: mux})
	check(err)
	err = node.Run(ctx, func(ctx context.Context) error {
		fmt.Println(node.Name(), "has joined")
		work(ctx) // until ctx is canceled
		fmt.Println(node.Name(), "can still send")
		return nil
	})
	fmt.Println("Run returned", err)
	// Output:
	// shop has joined
	// shop can still send
	// Run returned <nil>
}

// Owner sends all messages for one key to the same member.
func ExampleOwner() {
	ctx := context.Background()
	mux := parley.NewMux()
	parley.Handle(mux, "price", func(context.Context, parley.Message, string) (float64, error) { return 3.2, nil })
	node := join(parley.Config{Name: "a", Handler: parley.Limit(4, mux)})
	defer node.Close()
	check(node.Enter("cache"))

	var member string
	price, err := parley.Ask[float64](ctx, node, "@cache", "price", "tea", parley.Owner("tea"), parley.ReportNode(&member))
	check(err)
	fmt.Println(member, "says", price)
	// Output: a says 3.2
}

func ExampleSubscribe() {
	ctx := context.Background()
	type Order struct{ Item string }
	shop := join(parley.Config{Name: "shop"})
	defer shop.Close()
	billing := join(parley.Config{Name: "billing", Seeds: []string{shop.Addr()}})
	defer billing.Close()

	sub, err := parley.Subscribe(billing, "orders.*", func(_ context.Context, m parley.Published, order Order) error {
		fmt.Println(m.From, "has sold", order.Item)
		return nil
	})
	check(err)
	check(sub.Known(ctx)) // wait until all publishers know about the subscription

	check(shop.Cluster.WaitForNode(ctx, "billing"))
	receipt, err := parley.Publish(ctx, shop, "orders.new", Order{Item: "tea"}, parley.Acked)
	check(err)
	fmt.Println("handled by", receipt.Handled)
	// Output:
	// shop has sold tea
	// handled by [billing]
}

// An interceptor wraps every outgoing call. The same middleware can wrap both routes and subscriptions.
func ExampleInterceptor() {
	ctx := context.Background()
	addTenant := func(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
		call.Headers.Set("tenant", "acme")
		err := next(ctx)
		fmt.Println(call.Op, "on", call.Topic, "returned", err)
		return err
	}
	logTenant := func(next parley.Handler) parley.Handler {
		return parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
			fmt.Println(m.Topic, "is for", m.Headers.Get("tenant"))
			return next.Handle(ctx, m)
		})
	}

	mux := parley.NewMux()
	mux.Use(logTenant)
	node := join(parley.Config{Name: "shop", Handler: mux, Intercept: addTenant})
	defer node.Close()
	node.Topics.Use(logTenant)

	parley.Receive(mux, "order", func(context.Context, parley.Message, string) error { return nil })
	_, err := parley.Subscribe(node, "news", func(context.Context, parley.Published, string) error { return nil })
	check(err)
	check(parley.Send(ctx, node, "shop", "order", "tea"))
	_, err = parley.Publish(ctx, node, "news", "more tea", parley.Acked)
	check(err)
	// Output:
	// order is for acme
	// send on order returned <nil>
	// news is for acme
	// publish on news returned <nil>
}

// With identities, a handler can trust the name of its caller.
func Example_identities() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "identities")
	check(err)
	defer os.RemoveAll(dir)

	// Create a CA, a gossip key and an identity directory for each node, as "parley ca" does.
	authority, err := identity.NewAuthority("town", identity.AuthorityConfig{})
	check(err)
	gossipKey := make([]byte, 32)
	rand.Read(gossipKey)
	issue := func(name string) string {
		own := filepath.Join(dir, name)
		_, err := authority.Issue(own, name, identity.Leaf{})
		check(err)
		check(os.WriteFile(filepath.Join(own, identity.FileGossipKeys), base64.StdEncoding.AppendEncode(nil, gossipKey), 0o600))
		return own
	}

	mux := parley.NewMux()
	parley.Receive(mux, "hello", func(_ context.Context, m parley.Message, _ string) error {
		fmt.Println("from", m.From, "proven:", m.Proven)
		return nil
	})
	alice := join(parley.Config{Identity: issue("alice"), Handler: mux})
	defer alice.Close()
	bob := join(parley.Config{Identity: issue("bob"), Seeds: []string{alice.Addr()}})
	defer bob.Close()
	check(parley.Send(ctx, bob, "alice", "hello", "it is me"))
	// Output: from bob proven: true
}
