// Node is the program parley under its first name. Install cmd/parley instead:
// a program called "node" hides Node.js.
package main

import "github.com/parley-mesh/parley/cmd/internal/cli"

func main() { cli.Main() }
