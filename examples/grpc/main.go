// Command grpc serves gRPC's health service as a member of the group @health, or watches a member of that group.
package main

import (
	"context"
	"io"
	"log"
	"os"

	"github.com/parley-mesh/parley"
)

// A role is the main function of a node. It prints to out, and returns when ctx is canceled.
type role func(ctx context.Context, node *parley.Node, out io.Writer) error

var roles = map[string]role{"serve": serve, "watch": watch}

func main() {
	if len(os.Args) < 4 || roles[os.Args[1]] == nil {
		log.Fatal("usage: grpc serve|watch NAME BIND [SEED...]")
	}
	cfg := parley.Config{Name: os.Args[2], Bind: os.Args[3], Seeds: os.Args[4:]}
	if err := run(cfg, roles[os.Args[1]], os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// run starts a node and runs work until SIGTERM.
func run(cfg parley.Config, work role, out io.Writer) error {
	node, err := parley.Start(cfg)
	if err != nil {
		return err
	}
	return node.Run(context.Background(), func(ctx context.Context) error {
		return work(ctx, node, out)
	})
}
