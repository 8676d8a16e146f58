// Parley is a node of a gossip cluster, and the command line to it; see
// "parley help".
package main

import "github.com/parley-mesh/parley/cmd/internal/cli"

func main() { cli.Main() }
