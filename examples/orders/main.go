// Orders demonstrates publish/subscribe. A shop publishes orders without knowing who listens. Every audit node
// sees each order, and one free billing node charges it.
//
//	go run ./examples/orders audit audit1
//	go run ./examples/orders billing billing1 --join 127.0.0.1
//	go run ./examples/orders billing billing2 --join 127.0.0.1
//	go run ./examples/orders shop shop1 --join 127.0.0.1
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/parley-mesh/parley"
)

var roles = map[string]func(context.Context, *parley.Node) error{"shop": shop, "billing": billing, "audit": audit}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 3 || roles[os.Args[1]] == nil {
		log.Fatal("usage: orders shop|billing|audit NAME [--join ADDRESS] [--bind ADDRESS] [--cluster NAME]")
	}
	cfg := parley.Config{Name: os.Args[2]}
	flags := flag.NewFlagSet("orders", flag.ExitOnError)
	flags.StringVar(&cfg.Bind, "bind", "", "gossip `address` (default 127.0.0.1:7946, a free port with --join)")
	flags.StringVar(&cfg.Cluster.Cluster, "cluster", "", "`name` of the cluster")
	flags.Func("join", "`address` of a running node", func(s string) error { cfg.Seeds = append(cfg.Seeds, s); return nil })
	if _ = flags.Parse(os.Args[3:]); cfg.Bind == "" && cfg.Seeds != nil {
		cfg.Bind = "127.0.0.1:0"
	}
	node, err := parley.Start(cfg)
	if err == nil {
		err = node.Run(context.Background(), func(ctx context.Context) error { return roles[os.Args[1]](ctx, node) })
	}
	if err != nil {
		log.Fatal("orders: ", err)
	}
}

func shop(ctx context.Context, node *parley.Node) error {
	for n := 1; ; n++ {
		order := fmt.Sprint("order ", n)
		receipt, err := node.Topics.Publish(ctx, "orders.new", []byte(order), parley.Acked)
		if err != nil { // a subscriber missed the order, or there is none yet
			log.Print(err)
		}
		fmt.Println(order, "was handled by", receipt.Handled)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil
		}
	}
}

func billing(ctx context.Context, node *parley.Node) error {
	return subscribe(ctx, node, "orders.new", "charged", parley.InGroup("billing"))
}

func audit(ctx context.Context, node *parley.Node) error {
	return subscribe(ctx, node, "orders.*", "saw", parley.OnLagged(func(n int) { fmt.Println("missed", n) }))
}

func subscribe(ctx context.Context, node *parley.Node, pattern, verb string, option parley.SubscribeOption) error {
	sub, err := node.Topics.Subscribe(pattern, func(_ context.Context, m parley.Published) error {
		_, err := fmt.Printf("%s %q of %s\n", verb, m.Body, m.From)
		return err
	}, option)
	if err != nil {
		return err
	}
	if err := sub.Known(ctx); err != nil {
		return err
	}
	fmt.Println(node.Name(), "gets", pattern, "at", node.Addr())
	return nil
}
