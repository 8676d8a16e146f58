package parley_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/unicast"
)

// A program can embed package cluster without this package, and send with package unicast.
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
		_, err = node.Bootstrap(ctx, seeds...) // ends Hidden, now that the node can answer
		check(err)
		return node, mail
	}
	shop, shopMail := start("shop")
	till, tillMail := start("till", shop.Addr())

	reply, err := tillMail.Request(ctx, "shop", "greet", []byte("Ada"))
	check(err)
	fmt.Println(string(reply))

	check(tillMail.Shutdown(ctx)) // first, since running handlers need their peers
	check(till.Leave(ctx))
	check(shopMail.Shutdown(ctx))
	check(shop.Leave(ctx))
	// Output: hello Ada at till
}

// A program that embeds package cluster alone waits for SIGTERM itself, and stops with new contexts.
func Example_clusterAloneStop() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond) // in place of a signal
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
