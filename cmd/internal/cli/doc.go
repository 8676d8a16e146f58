// Package cli is the command line of Parley. [Run] is the program.
//
// A command checks its options, makes a call through dial.go, and prints the result by output.go.
// app_errors.go prints a fault and returns its exit code. ARCHITECTURE.md follows a message from here.
//
// Data goes to standard output and everything else to standard error. Tables,
// JSON and notes are escaped when they are written, so a command can pass them text of other
// nodes as it is.
//
// # Adding a command or a flag
//
// A command is in a file of its name, and is listed in app.go. Package command shows
// how to write one. dial.go has the options that lead to a cluster. After a
// change, regenerate docs/reference/commands.md:
//
//	go test ./cmd/internal/cli -run TestReference -update
package cli
