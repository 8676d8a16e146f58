package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// node starts a node that joins the seeds.
func node(name string, seeds ...string) *cluster.Node {
	n, err := cluster.Start(cluster.Config{Name: name, Bind: "127.0.0.1:0", Logger: silent})
	if err == nil {
		_, err = n.Bootstrap(context.Background(), seeds...)
	}
	if err != nil {
		log.Fatal(err)
	}
	return n
}

// Two nodes form a cluster, and one calls the other by name. They would normally run in separate processes.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	quiet := slog.New(slog.DiscardHandler)
	start := func(name string, h unicast.Handler, seeds ...string) (*cluster.Node, *unicast.Messenger) {
		node, err := cluster.Start(cluster.Config{Name: name, Bind: "127.0.0.1:0", Hidden: true, Logger: quiet})
		check(err)
		mail, err := unicast.Listen(node, h, unicast.Config{Logger: quiet})
		check(err)
		_, err = node.Bootstrap(ctx, seeds...)
		check(err)
		return node, mail
	}

	mux := unicast.NewMux()
	check(mux.Func("greet", func(_ context.Context, m unicast.Message) ([]byte, error) {
		return fmt.Appendf(nil, "hello %s at %s", m.Body, m.From), nil
	}))
	billing, billingMail := start("billing", mux)
	shop, shopMail := start("shop", unicast.NewMux(), billing.Addr())

	reply, err := shopMail.Request(ctx, "billing", "greet", []byte("Ada"))
	check(err)
	fmt.Println(string(reply))

	// Shut each Messenger down before its node leaves the cluster.
	check(shopMail.Shutdown(ctx))
	check(shop.Leave(ctx))
	check(billingMail.Shutdown(ctx))
	check(billing.Leave(ctx))
	// Output: hello Ada at shop
}

// The Outcome of an error reports whether it is safe to retry.
func ExampleError() {
	depotNode := node("depot")
	defer depotNode.Close()
	depot, err := unicast.Listen(depotNode, unicast.NewMux(), unicast.Config{Logger: silent})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer depot.Close()

	err = depot.Send(context.Background(), "deopt", "parcel", nil)
	fmt.Println("unknown node:", errors.Is(err, cluster.ErrUnknownNode))

	err = depot.Send(context.Background(), "depot", "parcel", nil)
	var failure *unicast.Error
	if errors.As(err, &failure) && failure.Outcome == unicast.NotDelivered {
		fmt.Println("safe to send again:", errors.Is(err, unicast.ErrNoListener))
	}
	// Output:
	// unknown node: true
	// safe to send again: true
}

// A stream carries many messages, or one body of any size. CloseWrite confirms that the peer has read everything.
func ExampleStream() {
	mux := unicast.NewMux()
	mux.RouteStream("count", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		n, err := io.Copy(io.Discard, s.Reader(ctx))
		if err != nil {
			return err
		}
		return s.Send(ctx, fmt.Appendf(nil, "%d bytes from %s", n, s.Node()))
	}))
	archiveNode := node("archive")
	defer archiveNode.Close()
	archive, err := unicast.Listen(archiveNode, mux, unicast.Config{Logger: silent})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer archive.Close()
	cameraNode := node("camera", archiveNode.Addr())
	defer cameraNode.Close()
	camera, err := unicast.Listen(cameraNode, unicast.NewMux(), unicast.Config{Logger: silent})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer camera.Close()

	ctx := context.Background()
	if err := archiveNode.WaitForNode(ctx, "camera", unicast.ServiceRep); err != nil {
		fmt.Println(err)
	}
	s, err := camera.Stream(ctx, "archive", "count")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer s.Close()
	if _, err := io.Copy(s.Writer(ctx), strings.NewReader(strings.Repeat("film ", 1<<20))); err != nil {
		fmt.Println(err)
	}
	fmt.Println(s.CloseWrite(ctx))
	reply, err := s.Recv(ctx)
	fmt.Printf("%s %v\n", reply, err)
	// Output:
	// <nil>
	// 5242880 bytes from camera <nil>
}

// An Inbox queues incoming messages, so that a program can receive them in a loop instead of a handler.
func ExampleInbox() {
	inbox := unicast.NewInbox(100, 1<<20)
	deskNode := node("desk")
	defer deskNode.Close()
	mail, err := unicast.Listen(deskNode, inbox, unicast.Config{Logger: silent})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer mail.Close()

	ctx := context.Background()
	if err := mail.Send(ctx, "desk", "memo", []byte("buy milk")); err != nil {
		fmt.Println(err)
	}
	m, err := inbox.Recv(ctx)
	fmt.Printf("%v from %s on %q: %s %v\n", m.Kind, m.From, m.Topic, m.Body, err)
	// Output: send from desk on "memo": buy milk <nil>
}

func ExampleMux() {
	mux := unicast.NewMux()
	say := func(s string) unicast.Handler {
		return unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return []byte(s), nil })
	}
	mux.Route("orders.create", say("exact match"))
	mux.Route("orders.*", say("prefix match"))
	for _, topic := range []string{"orders.create", "orders.delete", "invoices"} {
		reply, err := mux.Handle(context.Background(), unicast.Message{Kind: codec.KindRequest, Topic: topic})
		fmt.Printf("%s: %s %v\n", topic, reply, err)
	}
	// Output:
	// orders.create: exact match <nil>
	// orders.delete: prefix match <nil>
	// invoices:  no listener on topic "invoices"
}
