package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/client"
)

// connect returns a client of the agent "shop".
func connect() *client.Client {
	useExampleAgent()
	c, err := client.New(client.Config{})
	check(err)
	return c
}

// A service handles the topic "price" as a member of the group @pricing, and sends a request to that group.
func Example() {
	useExampleAgent()
	ctx := context.Background()

	c, err := client.New(client.Config{})
	check(err)
	defer c.Close()

	_, err = c.Listen(ctx, "price", func(ctx context.Context, m client.Message) ([]byte, error) {
		return fmt.Appendf(nil, "%s costs 7.20", m.Body), nil
	}, client.InGroup("@pricing"), client.Slots(8))
	check(err)

	reply, err := c.Request(ctx, "@pricing", "price", []byte("tea"), client.Wait())
	check(err)
	fmt.Println(string(reply))

	check(c.Shutdown(ctx))
	// Output: tea costs 7.20
}

// The outcome of an error tells you whether it is safe to retry.
func ExampleClient_Send() {
	ctx, c := context.Background(), connect()
	defer c.Close()

	err := c.Send(ctx, "billing", "invoice", []byte("order 17"))
	switch {
	case errors.Is(err, client.ErrNotDelivered):
		fmt.Println("safe to retry; unknown node:", errors.Is(err, client.ErrUnknownNode))
	case errors.Is(err, client.ErrHandlerFailed):
		fmt.Println("the handler returned an error")
	case errors.Is(err, client.ErrUnknownOutcome):
		fmt.Println("it may have been handled")
	}
	// Output: safe to retry; unknown node: true
}

func ExampleClient_RequestAll() {
	ctx, c := context.Background(), connect()
	defer c.Close()

	_, err := c.Listen(ctx, "version", func(context.Context, client.Message) ([]byte, error) {
		return []byte("1.4.2"), nil
	})
	check(err)

	for reply, err := range c.RequestAll(ctx, client.AllNodes, "version", nil) {
		if err != nil {
			fmt.Println(err)
			continue
		}
		fmt.Println(reply.Node, string(reply.Body))
	}
	// Output: shop 1.4.2
}

func ExampleClient_Subscribe() {
	ctx, c := context.Background(), connect()
	defer c.Close()

	_, err := c.Subscribe(ctx, "orders.*", func(ctx context.Context, m client.Message) error {
		fmt.Println(m.Topic, string(m.Body))
		return nil
	})
	check(err)

	_, err = c.Publish(ctx, "orders.paid", []byte("17"), client.Acked())
	check(err)
	// Output: orders.paid 17
}

func ExampleClient_PublishAsync() {
	ctx, c := context.Background(), connect()
	defer c.Close()

	for i := range 1000 {
		check(c.PublishAsync(ctx, "readings", fmt.Append(nil, i)))
	}
	check(c.Flush(ctx))
	// Output:
}

// A worker runs a background job, and the producer waits for the result.
func ExampleClient_Put() {
	ctx, c := context.Background(), connect()
	defer c.Close()

	_, err := c.Listen(ctx, "shout", func(ctx context.Context, m client.Message) ([]byte, error) {
		if len(m.Body) == 0 {
			return nil, fmt.Errorf("the text is empty: %w", client.ErrNever)
		}
		return []byte(strings.ToUpper(string(m.Body))), nil
	}, client.InGroup("@workers"))
	check(err)

	id, err := c.Put(ctx, "@workers", "shout", []byte("hello"), client.KeepResult())
	check(err)
	result, err := c.JobResult(ctx, id)
	check(err)
	fmt.Println(string(result))
	// Output: HELLO
}

// This loop keeps a list of members up to date, even across restarts of the agent.
func ExampleClient_Events() {
	c := connect()
	defer c.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	for event, err := range c.Events(ctx) {
		check(err)
		if event.Type != client.EventResync {
			fmt.Println(event.Member.Name, event.Type)
			continue
		}
		members, err := c.Members(ctx)
		check(err)
		for _, m := range members {
			fmt.Println(m.Name, m.Status)
		}
		stop() // a real service would continue
	}
	// Output: shop alive
}

func ExampleMap_Watch() {
	ctx, c := context.Background(), connect()
	defer c.Close()

	flags := client.NewMap[int](c, "flags")
	check(flags.Set(ctx, "uploads", 20))

	for change, err := range flags.Watch(ctx, "") {
		check(err)
		if change.Ready {
			break // a real service would continue, and receive later changes
		}
		fmt.Println(change.Key, change.Value, change.Deleted)
	}
	// Output: uploads 20 false
}
