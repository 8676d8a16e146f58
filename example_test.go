package parley_test

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec/protobuf"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/unicast"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func Example() {
	var seeds []string // none for the first node of a cluster
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	mux := parley.NewMux()
	parley.Handle(mux, "greet", func(_ context.Context, _ parley.Message, name string) (string, error) {
		return "hello " + name, nil
	})
	node, err := parley.Start(parley.Config{Name: "alice", Bind: "127.0.0.1:0", Seeds: seeds, Handler: mux})
	if err != nil {
		log.Fatal(err)
	}
	// Run joins the cluster, calls the function, and serves until SIGTERM or until ctx is canceled.
	err = node.Run(ctx, func(ctx context.Context) error {
		reply, err := parley.Ask[string](ctx, node, "alice", "greet", "Bob") // or any other node's name
		fmt.Println(reply)                                                   // prints hello Bob
		stop()
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: hello Bob
}

// Package cluster provides membership and service discovery without messaging.
func Example_lookupByName() {
	ctx := context.Background()

	billing, err := cluster.Start(cluster.Config{Name: "billing", Bind: "127.0.0.1:0"})
	if err != nil {
		log.Fatal(err)
	}
	defer billing.Close()
	if err := billing.Advertise("api", "http://127.0.0.1:8080"); err != nil {
		log.Fatal(err)
	}

	shop, err := cluster.Start(cluster.Config{Name: "shop", Bind: "127.0.0.1:0"})
	if err != nil {
		log.Fatal(err)
	}
	defer shop.Close()
	if _, err := shop.Bootstrap(ctx, billing.Addr()); err != nil {
		log.Fatal(err)
	}
	if err := shop.WaitForNode(ctx, "billing", "api"); err != nil {
		log.Fatal(err)
	}
	api, err := shop.Lookup("billing", "api")
	fmt.Println(api.URL, err) // prints http://127.0.0.1:8080 <nil>
	// Output: http://127.0.0.1:8080 <nil>
}

func TestREADMEShowsTheExamples(t *testing.T) {
	words := func(file string) string {
		b, err := os.ReadFile(file)
		must(t, err)
		return strings.Join(strings.Fields(string(b)), " ")
	}
	examples := strings.ReplaceAll(words("example_test.go"), " stop()", "")
	blocks := strings.Split(words("README.md"), "```go")[1:]
	if len(blocks) == 0 {
		t.Fatal("the README shows no Go code")
	}
	for _, block := range blocks {
		if code, _, _ := strings.Cut(block, "```"); !strings.Contains(examples, code) {
			t.Errorf("no Example runs the README's code: %s", code)
		}
	}
}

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

// One setting selects the encoding of all typed calls and handlers of a node.
func Example_protobuf() {
	ctx := context.Background()
	mux := parley.NewMux()
	parley.Handle(mux, "price", func(_ context.Context, _ parley.Message, item *wrapperspb.StringValue) (*wrapperspb.DoubleValue, error) {
		return wrapperspb.Double(3.20), nil
	})
	shop := join(parley.Config{Name: "shop", Codec: protobuf.Codec{}, Handler: mux})
	till := join(parley.Config{Name: "till", Codec: protobuf.Codec{}, Seeds: []string{shop.Addr()}})

	price, err := parley.Ask[*wrapperspb.DoubleValue](ctx, till, "shop", "price", wrapperspb.String("tea"))
	check(err)
	fmt.Println(price.Value)
	check(errors.Join(till.Close(), shop.Close()))
	// Output: 3.2
}

// Watch yields the live members, and then the new set after each change.
func Example_clusterWatch() {
	ctx := context.Background()
	node1 := joinCluster("node1")
	defer node1.Close()
	node2 := joinCluster("node2", node1.Addr())
	defer node2.Close()

	for members := range node2.Watch(ctx) {
		fmt.Println(len(members), "members are alive")
		break // a real program would rebuild its hash ring, and continue
	}
	// Output: 2 members are alive
}

// newCA returns a function that creates the identity directory of a node within dir.
func newCA(dir string) (issue func(name string) string) {
	authority, err := pki.NewAuthority("town", pki.AuthorityConfig{})
	check(err)
	gossipKey := make([]byte, 32)
	rand.Read(gossipKey)
	return func(name string) string {
		own := filepath.Join(dir, name)
		_, err := authority.Issue(own, name, pki.Leaf{})
		check(err)
		check(os.WriteFile(filepath.Join(own, pki.FileGossipKeys), base64.StdEncoding.AppendEncode(nil, gossipKey), 0o600))
		return own
	}
}

// With identities, a handler can trust the name of its caller.
func Example_identities() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "identities")
	check(err)
	defer os.RemoveAll(dir)

	issue := newCA(dir) // stands in for "parley ca init" and "parley ca issue"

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

// shopAndTill returns two nodes that know each other. The first one serves mux.
func shopAndTill(mux *parley.Mux) (shop, till *parley.Node) {
	shop = join(parley.Config{Name: "shop", Handler: mux})
	till = join(parley.Config{Name: "till", Seeds: []string{shop.Addr()}})
	check(shop.Cluster.WaitForNode(context.Background(), "till"))
	return shop, till
}

// Requests and replies are Go values, encoded as JSON.
func ExampleAsk() {
	ctx := context.Background()
	mux := parley.NewMux()
	shop, till := shopAndTill(mux)
	defer shop.Close()
	defer till.Close()

	type Order struct {
		Item  string
		Count int
	}
	type Bill struct{ Cents int }

	// On the node "shop":
	parley.Handle(mux, "order", func(_ context.Context, m parley.Message, order Order) (Bill, error) {
		fmt.Println(m.From, "orders", order.Count, order.Item)
		return Bill{Cents: order.Count * 320}, nil
	})

	// On the node "till":
	bill, err := parley.Ask[Bill](ctx, till, "shop", "order", Order{Item: "teas", Count: 2})
	fmt.Println(bill.Cents, err)
	// Output:
	// till orders 2 teas
	// 640 <nil>
}

// Outcome reports whether the handler ran. Use errors.Is and errors.As to find the cause.
func ExampleError() {
	ctx := context.Background()
	mux := parley.NewMux()
	shop, till := shopAndTill(mux)
	defer shop.Close()
	defer till.Close()

	parley.Receive(mux, "order", func(_ context.Context, _ parley.Message, item string) error {
		return &parley.Failure{Code: "sold_out", Text: "no " + item + " is left"}
	})

	var e *parley.Error
	err := parley.Send(ctx, till, "shop", "refund", "tea")
	if errors.As(err, &e) && e.Outcome == parley.NotDelivered {
		fmt.Println("safe to retry; no handler:", errors.Is(err, parley.ErrNoListener))
	}

	err = parley.Send(ctx, till, "shop", "order", "tea")
	if failure, ok := errors.AsType[*parley.Failure](err); ok {
		fmt.Println("error code:", failure.Code)
	}
	// Output:
	// safe to retry; no handler: true
	// error code: sold_out
}

// A retry with the same idempotency key returns the first result, and the handler does not run again.
func ExampleKey() {
	ctx := context.Background()
	mux := parley.NewMux()
	shop, till := shopAndTill(mux)
	defer shop.Close()
	defer till.Close()

	parley.Receive(mux, "charge", func(_ context.Context, _ parley.Message, cents int) error {
		fmt.Println("charged", cents)
		return nil
	})
	for range 2 {
		err := parley.Send(ctx, till, "shop", "charge", 640, parley.Key("order-17"))
		fmt.Println("Send returned", err)
	}
	// Output:
	// charged 640
	// Send returned <nil>
	// Send returned <nil>
}

func ExampleWithHeaders() {
	ctx := context.Background()
	mux := parley.NewMux()
	shop, till := shopAndTill(mux)
	defer shop.Close()
	defer till.Close()

	parley.Receive(mux, "order", func(_ context.Context, m parley.Message, item string) error {
		fmt.Println(item, "for", m.Headers.Get("tenant"))
		return nil
	})
	headers, err := parley.NewHeaders("tenant", "acme")
	check(err)
	check(parley.Send(parley.WithHeaders(ctx, headers), till, "shop", "order", "tea"))
	// Output: tea for acme
}

// A message for a group goes to a member that has a free slot.
func ExampleNode_Enter() {
	ctx := context.Background()
	till := join(parley.Config{Name: "till"})
	defer till.Close()
	seeds := []string{till.Addr()}

	// The worker handles up to four jobs concurrently.
	mux := parley.NewMux()
	parley.Handle(mux, "shout", func(_ context.Context, _ parley.Message, text string) (string, error) {
		return strings.ToUpper(text), nil
	})
	worker, err := parley.Start(parley.Config{Name: "worker1", Bind: "127.0.0.1:0", Seeds: seeds, Handler: parley.Limit(4, mux)})
	check(err)
	defer worker.Close()
	check(worker.Enter("workers"))
	check(worker.Join(ctx))

	// The sender waits until the group has a member, then sends a request.
	for group := range till.Watch(ctx, "@workers") {
		if len(group.Members()) > 0 {
			break
		}
	}
	var member string
	reply, err := parley.Ask[string](ctx, till, "@workers", "shout", "hello", parley.ReportNode(&member))
	check(err)
	fmt.Println(member, "says", reply)
	// Output: worker1 says HELLO
}

func ExampleBroadcast() {
	ctx := context.Background()
	mux := parley.NewMux()
	shop, till := shopAndTill(mux)
	defer shop.Close()
	defer till.Close()

	parley.Receive(mux, "flush", func(_ context.Context, m parley.Message, cache string) error {
		fmt.Println(m.From, "flushes", cache)
		return nil
	})
	receipt, err := parley.Broadcast(ctx, till, "flush", "prices")
	fmt.Println("handled by", receipt.Handled, "error:", err)
	for node, err := range receipt.Failed { // live nodes that did not acknowledge
		fmt.Println("failed on", node, err)
	}
	for node, err := range receipt.Unreached { // nodes that have failed or just left
		fmt.Println("not sent to", node, err)
	}
	// Output:
	// till flushes prices
	// handled by [shop] error: <nil>
}

// A query asks every member of a group, and yields each reply as it arrives.
func ExampleAskAll() {
	ctx := context.Background()
	mux := parley.NewMux()
	shop, till := shopAndTill(mux)
	defer shop.Close()
	defer till.Close()
	check(shop.Enter("stores"))
	check(till.Cluster.WaitForNode(ctx, "@stores"))

	parley.Handle(mux, "stock", func(_ context.Context, _ parley.Message, item string) (int, error) {
		return 12, nil
	})
	for reply, err := range parley.AskAll[int](ctx, till, "@stores", "stock", "tea", parley.QueryOptions{}) {
		if err != nil {
			fmt.Println(err) // the error names the node and the outcome
			continue
		}
		fmt.Println(reply.Node, "has", reply.Value)
	}
	// Output:
	// shop has 12
}

// A stored message waits for its receiver, whose writes to the inbox take effect exactly once.
func ExamplePut() {
	ctx := context.Background()
	shopDir, err := os.MkdirTemp("", "shop")
	check(err)
	defer os.RemoveAll(shopDir)
	depotDir, err := os.MkdirTemp("", "depot")
	check(err)
	defer os.RemoveAll(depotDir)

	shop := join(parley.Config{Name: "shop", DataDir: shopDir})
	defer shop.Close()
	_, err = parley.Put(ctx, shop, "depot", "ship", "order 17", parley.PutOptions{TTL: 24 * time.Hour})
	check(err)
	fmt.Println("stored, and depot does not exist yet")

	mux := parley.NewMux()
	parley.Receive(mux, "ship", func(ctx context.Context, m parley.Message, order string) error {
		tx := parley.Durable(ctx)
		if tx == nil {
			return errors.New("send orders through an outbox")
		}
		fmt.Println("depot ships", order, "for", m.From)
		return tx.Put("shipped", []byte(order), []byte(m.From))
	})
	depot := join(parley.Config{Name: "depot", DataDir: depotDir, Seeds: []string{shop.Addr()}, Handler: mux})
	defer depot.Close()

	check(shop.Outbox.Flush(ctx)) // wait until the outbox is empty
	// Output:
	// stored, and depot does not exist yet
	// depot ships order 17 for shop
}

// The sender stores the result of a job, which can then be fetched by its ID.
func ExampleResult() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "shop")
	check(err)
	defer os.RemoveAll(dir)
	shop := join(parley.Config{Name: "shop", DataDir: dir})
	defer shop.Close()

	mux := parley.NewMux()
	parley.Handle(mux, "square", func(ctx context.Context, _ parley.Message, n int) (int, error) {
		fmt.Println("attempt", parley.Attempt(ctx))
		return n * n, nil
	})
	mill := join(parley.Config{Name: "mill", Seeds: []string{shop.Addr()}, Handler: mux})
	defer mill.Close()

	id, err := parley.Put(ctx, shop, "mill", "square", 3, parley.PutOptions{Result: true, Attempts: 3})
	check(err)
	square, err := parley.Result[int](ctx, shop, id)
	check(err)
	fmt.Println(square)
	// Output:
	// attempt 1
	// 9
}

// A stream carries a body of any size.
func ExampleStream() {
	ctx := context.Background()
	mux := parley.NewMux()
	shop, till := shopAndTill(mux)
	defer shop.Close()
	defer till.Close()
	journal := strings.NewReader(strings.Repeat("1 tea\n", 1_000_000))

	check(mux.RouteStream("journal", parley.StreamHandlerFunc(func(ctx context.Context, s *parley.Stream) error {
		n, err := io.Copy(io.Discard, s.Reader(ctx))
		if err != nil {
			return err
		}
		return s.Send(ctx, fmt.Appendf(nil, "got %d bytes from %s", n, s.Node()))
	})))

	stream, err := till.Mail.Stream(ctx, "shop", "journal")
	check(err)
	defer stream.Close()
	_, err = io.Copy(stream.Writer(ctx), journal)
	check(err)
	check(stream.CloseWrite(ctx))
	reply, err := stream.Recv(ctx)
	check(err)
	fmt.Println(string(reply))
	// Output: got 6000000 bytes from till
}

// Dial connects to a named listener on a named node. The listener learns which node dialed.
func ExampleNode_Dial() {
	ctx := context.Background()
	shop := join(parley.Config{Name: "shop"})
	defer shop.Close()
	ln, err := shop.Listen("greeter")
	check(err)
	go func() {
		conn, err := ln.Accept()
		check(err)
		defer conn.Close()
		fmt.Fprintf(conn, "hello, %s", conn.RemoteAddr())
	}()

	billing := join(parley.Config{Name: "billing", Seeds: []string{shop.Addr()}})
	defer billing.Close()
	conn, err := billing.Dial(ctx, "shop", "greeter")
	check(err)
	defer conn.Close()
	greeting, err := io.ReadAll(conn)
	check(err)
	fmt.Println(string(greeting))
	// Output: hello, billing
}

// An HTTP server needs no dedicated port. In a URL, ~api stands for the group @api.
func ExampleNode_Listen() {
	shop := join(parley.Config{Name: "shop"})
	defer shop.Close()
	ln, err := shop.Listen("http")
	check(err)
	go http.Serve(ln, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s for %s", r.URL.Path, parley.Caller(r).Node)
	}))
	check(shop.Enter("api"))

	billing := join(parley.Config{Name: "billing", Seeds: []string{shop.Addr()}})
	defer billing.Close()
	for group := range billing.Watch(context.Background(), "@api") {
		if len(group.Members()) > 0 {
			break
		}
	}
	resp, err := billing.HTTPClient().Get("http://~api/orders")
	check(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	check(err)
	fmt.Println(string(body))
	// Output: /orders for billing
}

// With HTTP/2, concurrent requests share a connection. Both the server and the client must enable it.
func ExampleNode_Listen_http2() {
	shop := join(parley.Config{Name: "shop"})
	defer shop.Close()
	billing := join(parley.Config{Name: "billing", Seeds: []string{shop.Addr()}})
	defer billing.Close()

	ln, err := shop.Listen("http")
	check(err)
	server := &http.Server{Handler: http.NotFoundHandler(), Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)            // for HTTPClient, and for websockets
	server.Protocols.SetUnencryptedHTTP2(true) // a secured cluster encrypts the underlying connection
	go server.Serve(ln)

	client := &http.Client{Transport: billing.Net.HTTP2Transport("http")}
	resp, err := client.Get("http://shop/")
	check(err)
	defer resp.Body.Close()
	fmt.Println(resp.Proto)
	// Output: HTTP/2.0
}

// joinedPair returns two nodes, of which the second has joined the first.
func joinedPair() (first, second *parley.Node) {
	start := func(name string, seeds ...string) *parley.Node {
		node, err := parley.Start(parley.Config{Name: name, Bind: "127.0.0.1:0", Seeds: seeds, Logger: slog.New(slog.DiscardHandler)})
		if err == nil {
			err = node.Join(context.Background())
		}
		if err != nil {
			log.Fatal(err)
		}
		return node
	}
	first = start("first")
	return first, start("second", first.Addr())
}

func ExampleShareMap() {
	first, second := joinedPair()
	defer first.Close()
	defer second.Close()
	ctx := context.Background()

	// On the first node:
	limits, err := parley.ShareMap[int](first, "limits")
	check(err)
	check(limits.Synced(ctx))
	check(limits.Set("uploads", 20))

	// On the second node:
	copied, err := parley.ShareMap[int](second, "limits")
	check(err)
	for change := range copied.Watch(ctx) { // yields every key, then every change
		fmt.Println(change.Key, "is now", change.Value)
		break
	}
	fmt.Println(copied.Get("uploads"))
	// Output:
	// uploads is now 20
	// 20 true
}

func ExampleShareMap_defaults() {
	node, err := parley.Start(parley.Config{Name: "first", Bind: "127.0.0.1:0"})
	check(err)
	defer node.Close()

	limits, err := parley.ShareMap[int](node, "limits")
	check(err)
	check(limits.Set("uploads", 50)) // the operator's choice

	// On every node, at every startup:
	check(limits.SetDefault("uploads", 20))
	check(limits.SetDefault("downloads", 100))
	for key, limit := range limits.All() {
		fmt.Println(key, limit)
	}
	// Output:
	// downloads 100
	// uploads 50
}

func ExampleShareMapWith_owned() {
	first, second := joinedPair()
	defer first.Close()
	defer second.Close()
	ctx := context.Background()

	// On the first node:
	online, err := parley.ShareMapWith[string](first, "online", parley.MapOptions{Owned: true})
	check(err)
	check(online.Set("ada", "lobby"))

	// On the second node:
	copied, err := parley.ShareMapWith[string](second, "online", parley.MapOptions{Owned: true})
	check(err)
	for change := range copied.Watch(ctx) {
		if change.Deleted {
			fmt.Println(change.Key, "has gone")
			break
		}
		fmt.Println(change.Key, "is in the", change.Value)
		check(first.Shutdown(ctx)) // removes the keys that it owns
	}
	// Output:
	// ada is in the lobby
	// ada has gone
}

func ExampleShareMapWith_maxAge() {
	node, err := parley.Start(parley.Config{Name: "first", Bind: "127.0.0.1:0"})
	check(err)
	defer node.Close()

	sessions, err := parley.ShareMapWith[string](node, "sessions", parley.MapOptions{MaxAge: 30 * time.Minute})
	check(err)
	check(sessions.Set("f3a9", "ada")) // expires in 30 minutes, unless it is set again
	fmt.Println(sessions.Get("f3a9"))
	check(sessions.Delete("f3a9")) // the tombstone is kept for 30 minutes
	fmt.Println(sessions.Len())
	// Output:
	// ada true
	// 0
}

// highScore is a state whose merge is the maximum, so neither order nor repetition matters.
type highScore struct {
	mu   sync.Mutex
	best uint64
}

func (h *highScore) Snapshot() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return binary.BigEndian.AppendUint64(nil, h.best)
}

func (h *highScore) Merge(b []byte) error {
	if len(b) != 8 {
		return errors.New("a score has 8 bytes")
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.best = max(h.best, binary.BigEndian.Uint64(b))
	return nil
}

func ExampleNode_Share() {
	ctx := context.Background()
	first, err := parley.Start(parley.Config{Name: "first", Bind: "127.0.0.1:0"})
	check(err)
	defer first.Close()
	second, err := parley.Start(parley.Config{Name: "second", Bind: "127.0.0.1:0", Seeds: []string{first.Addr()}})
	check(err)
	defer second.Close()

	shared, err := first.Share("score", new(highScore))
	check(err)
	check(first.Join(ctx))
	check(shared.Send(binary.BigEndian.AppendUint64(nil, 42))) // merges here, and at all other nodes

	var score highScore
	shared, err = second.Share("score", &score)
	check(err)
	check(second.Join(ctx))
	check(shared.Synced(ctx))
	fmt.Println(binary.BigEndian.Uint64(score.Snapshot()))
	// Output: 42
}
