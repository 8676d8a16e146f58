package parley_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
)

func Example() {
	var seeds []string // none for the first node of a cluster
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	mux := parley.NewMux()
	parley.Handle(mux, "greet", func(_ context.Context, m parley.Message, name string) (string, error) {
		return "hello " + name + " at " + m.From, nil
	})
	node, err := parley.Start(parley.Config{Name: "alice", Bind: "127.0.0.1:0", Seeds: seeds, Handler: mux})
	if err != nil {
		log.Fatal(err)
	}
	err = node.Run(ctx, func(ctx context.Context) error { // called once the node has joined
		reply, err := parley.Ask[string](ctx, node, "alice", "greet", "Bob") // any node's name
		fmt.Println(reply)
		stop()
		return err
	}) // serves until SIGTERM or the end of ctx, finishes its work, and leaves
	if err != nil {
		log.Fatal(err)
	}
	// Output: hello Bob at alice
}

func TestREADMEShowsTheExample(t *testing.T) {
	words := func(file string) string {
		b, err := os.ReadFile(file)
		must(t, err)
		return strings.Join(strings.Fields(string(b)), " ")
	}
	_, shown, _ := strings.Cut(words("README.md"), "```go")
	shown, _, found := strings.Cut(shown, "```")
	if !found || !strings.Contains(strings.ReplaceAll(words("example_test.go"), " stop()", ""), shown) {
		t.Errorf("Example does not run the README's code: %s", shown)
	}
}
