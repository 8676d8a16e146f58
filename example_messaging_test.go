package parley_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/parley-mesh/parley"
)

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
