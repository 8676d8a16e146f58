// Command flags keeps feature flags equal on all nodes. Type "NAME VALUE" at any node to set a flag, and "NAME" to
// delete it; each node prints the changes. Its arguments are a name, a gossip address, and seeds.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/parley-mesh/parley"
)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: flags NAME BIND [SEED...]")
	}
	if err := run(parley.Config{Name: os.Args[1], Bind: os.Args[2], Seeds: os.Args[3:]}, os.Stdin, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(cfg parley.Config, in io.Reader, out io.Writer) error {
	node, err := parley.Start(cfg)
	if err != nil {
		return err
	}
	flags, err := parley.ShareMap[string](node, "flags")
	if err != nil {
		return err
	}
	return node.Run(context.Background(), func(ctx context.Context) error {
		if err := flags.Synced(ctx); err != nil {
			return err
		}
		go edit(flags, in)
		for change := range flags.Watch(ctx) {
			fmt.Fprintf(out, "%q is %q\n", change.Key, change.Value)
		}
		return nil
	})
}

func edit(flags *parley.Map[string], in io.Reader) {
	for lines := bufio.NewScanner(in); lines.Scan(); {
		var err error
		if name, value, ok := strings.Cut(strings.TrimSpace(lines.Text()), " "); ok {
			err = flags.Set(name, value)
		} else {
			err = flags.Delete(name)
		}
		if err != nil {
			log.Print(err)
		}
	}
}
