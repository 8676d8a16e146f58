package sp_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/parley-mesh/parley/sp"
)

func ExamplePublisher() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	pub, err := sp.NewPublisher(sp.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer pub.Close()
	url, err := pub.Listen("tcp://127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}

	sub, err := sp.NewSubscriber(sp.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer sub.Close()
	sub.Subscribe("gold ")
	if err := sub.Dial(url); err != nil {
		log.Fatal(err)
	}

	_ = pub.WaitConnected(ctx, 1) // a subscriber misses messages sent before it connects
	_ = pub.Send([]byte("tin 3"))
	_ = pub.Send([]byte("gold 12"))
	msg, err := sub.Recv(ctx)
	fmt.Printf("%s %v\n", msg.Body, err)
	// Output: gold 12 <nil>
}

func ExamplePair() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	a, err := sp.NewPair(sp.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer a.Close()
	b, err := sp.NewPair(sp.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer b.Close()
	url, err := a.Listen("tcp://127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	if err := b.Dial(url); err != nil {
		log.Fatal(err)
	}

	_ = a.Send(ctx, []byte("ping")) // waits for b
	msg, _ := b.Recv(ctx)
	fmt.Printf("%s\n", msg.Body)
	_ = b.Send(ctx, []byte("pong"))
	msg, _ = a.Recv(ctx)
	fmt.Printf("%s\n", msg.Body)
	// Output:
	// ping
	// pong
}

// Buses that join the same name form a mesh. This example uses an in-memory directory in which they find each
// other; a real program would pass a *cluster.Node.
func ExampleBus_Join() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir := newDirectory("")
	buses := make(map[string]*sp.Bus)
	for _, name := range []string{"ada", "bob", "eve"} {
		bus, err := sp.NewBus(sp.Config{})
		if err != nil {
			log.Fatal(err)
		}
		defer bus.Close()
		if _, err := bus.Join(memberOf(dir, name), "chat"); err != nil {
			log.Fatal(err)
		}
		buses[name] = bus
	}
	_ = buses["ada"].WaitConnected(ctx, 2)
	_ = buses["ada"].Send([]byte("hello, all"))
	for _, name := range []string{"bob", "eve"} {
		msg, err := buses[name].Recv(ctx)
		fmt.Printf("%s heard: %s %v\n", name, msg.Body, err)
	}
	// Output:
	// bob heard: hello, all <nil>
	// eve heard: hello, all <nil>
}

// The central Star forwards each peer's messages to the other peers.
func ExampleStar() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	middle, err := sp.NewStar(sp.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer middle.Close()
	url, err := middle.Listen("tcp://127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	var around [2]*sp.Star
	for i := range around {
		if around[i], err = sp.NewStar(sp.Config{}); err != nil {
			log.Fatal(err)
		}
		defer around[i].Close()
		if err := around[i].Dial(url); err != nil {
			log.Fatal(err)
		}
	}
	_ = middle.WaitConnected(ctx, 2)
	_ = around[0].WaitConnected(ctx, 1)
	_ = around[0].Send([]byte("hello"))
	for _, star := range []*sp.Star{middle, around[1]} {
		msg, err := star.Recv(ctx)
		fmt.Printf("%s %v\n", msg.Body, err)
	}
	// Output:
	// hello <nil>
	// hello <nil>
}

// Any number of workers can receive from a Peer and reply to the source of a message.
func ExamplePeer() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	server, err := sp.NewPeer(sp.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	url, err := server.Listen("tcp://127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	for range 2 {
		go func() {
			for {
				msg, err := server.Recv(ctx)
				if err != nil {
					return // the socket is closed
				}
				_ = server.SendTo(ctx, msg.Source, []byte("hello, "), msg.Body)
			}
		}()
	}

	client, err := sp.NewPeer(sp.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if err := client.Dial(url); err != nil {
		log.Fatal(err)
	}
	_ = client.Send(ctx, []byte("Ada"))
	msg, err := client.Recv(ctx)
	fmt.Printf("%s %v\n", msg.Body, err)
	// Output: hello, Ada <nil>
}
