//go:build integration

package examples

import (
	"bufio"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestOrders(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "orders")
	audit := ex.Run("audit", "audit1", "--bind", "127.0.0.1:0")
	addr := audit.Await(`audit1 gets \S+ at (\S+)`)[1]
	billing := ex.Run("billing", "billing1", "--join", addr)
	billing.Await(`billing1 gets`)
	shop := ex.Run("shop", "shop1", "--join", addr)
	order := shop.Await(`(order \d+) was handled by \[audit1 billing1@billing\]`)[1]
	audit.Await(`saw "` + order + `" of shop1`)
	billing.Await(`charged "` + order + `" of shop1`)
	for _, p := range []*harness.Process{shop, billing, audit} {
		p.Interrupt()
		p.End(0)
	}
}

func TestChatServer(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "chatserver")
	const ready = `connect to (\S+) and servers join (\S+)`
	person := func(addr string) func(say, hear string) {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		lines := bufio.NewScanner(conn)
		return func(say, hear string) {
			_ = conn.SetDeadline(time.Now().Add(testwait.Limit))
			for fmt.Fprintln(conn, say); lines.Text() != hear; {
				if !lines.Scan() {
					t.Fatalf("waiting for %s: %v", hear, lines.Err())
				}
			}
		}
	}
	one := ex.Run("--name", "one").Await(ready)
	ann := person(one[1])
	ann("ann\nhello", `"ann": "hello"`)
	bob := person(ex.Run("--name", "two", "--join", one[2]).Await(ready)[1])
	bob("bob", `"ann": "hello"`)
	bob("hi", `"bob": "hi"`)
	ann("", `"bob": "hi"`)
	bob("/who", `"ann" is here`)
}
