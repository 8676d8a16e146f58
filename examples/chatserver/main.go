// Chatserver is one of several servers of a chat room. People connect with nc. A newcomer gets
// the last 50 lines of each live server, and "/who" lists the people on live servers.
//
//	go run ./examples/chatserver --name one --listen 127.0.0.1:4001 --bind 127.0.0.1:7946
//	go run ./examples/chatserver --name two --listen 127.0.0.1:4002 --join 127.0.0.1
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"strings"
	"sync/atomic"

	"github.com/parley-mesh/parley"
)

var lines atomic.Uint64

func main() {
	var cfg parley.Config
	flag.StringVar(&cfg.Name, "name", "", "`name` of this server")
	flag.StringVar(&cfg.Bind, "bind", "127.0.0.1:0", "gossip `address`")
	flag.Func("join", "gossip `address` of another server", func(s string) error { cfg.Seeds = append(cfg.Seeds, s); return nil })
	listen := flag.String("listen", "127.0.0.1:0", "`address` for people")
	flag.Parse()
	node, err := parley.Start(cfg)
	if err == nil {
		err = node.Run(context.Background(), func(ctx context.Context) error { return serve(ctx, node, *listen) })
	}
	if err != nil {
		log.Fatal("chatserver: ", err)
	}
}

func serve(ctx context.Context, node *parley.Node, addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { l.Close() })
	fmt.Println("people connect to", l.Addr(), "and servers join", node.Addr())
	for n := 0; ; n++ {
		conn, err := l.Accept()
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		go func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			if err := chat(ctx, node, conn, fmt.Sprint("chat.to.", node.Name(), ".", n)); err != nil {
				fmt.Fprintln(conn, err)
			}
		}()
	}
}

// chat serves one person. Answers to "/who" arrive on the topic that inbox specifies.
func chat(ctx context.Context, node *parley.Node, conn net.Conn, inbox string) error {
	in := bufio.NewScanner(conn)
	if fmt.Fprintln(conn, "your name?"); !in.Scan() {
		return in.Err()
	}
	name := in.Text()
	sub, err := node.Topics.Subscribe("chat.*", func(ctx context.Context, m parley.Published) (err error) {
		if m.Topic == "chat.who" {
			_, err = node.Topics.Publish(ctx, string(m.Body), fmt.Appendf(nil, "%q is here", name))
		} else if m.Topic == inbox || strings.HasPrefix(m.Topic, "chat.line.") {
			_, err = fmt.Fprintf(conn, "%s\n", m.Body)
		}
		return err
	}, parley.OnLagged(func(n int) { fmt.Fprintln(conn, n, "messages missed") }))
	if err != nil {
		return err
	}
	defer sub.Close()
	for err = sub.Known(ctx); err == nil && in.Scan(); {
		if in.Text() == "/who" {
			_, err = node.Topics.Publish(ctx, "chat.who", []byte(inbox))
		} else { // 50 retained topics act as a ring buffer of recent lines
			_, err = node.Topics.Publish(ctx, fmt.Sprint("chat.line.", lines.Add(1)%50), fmt.Appendf(nil, "%q: %q", name, in.Text()), parley.Keep)
		}
	}
	return err
}
