package parleytest_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

// A laptop behind NAT becomes a leaf, and the server still reaches it by name.
func ExampleCluster_SetDialable() {
	t := new(exampleT) // in a test, its *testing.T
	defer t.end()

	c := parleytest.NewSecured(t)
	server := c.Start(parley.Config{Name: "server"})
	c.SetDialable("laptop", false)
	c.Start(parley.Config{Name: "laptop", Handler: parley.HandlerFunc(func(_ context.Context, m parley.Message) ([]byte, error) {
		return []byte("hello, " + m.From), nil
	})})

	reply, err := server.Mail.Request(context.Background(), "laptop", "greet", nil)
	if err != nil {
		t.Fatalf("greet: %v", err)
	}
	fmt.Println("leaf:", server.Cluster.IsLeaf("laptop"))
	fmt.Println(string(reply))
	// Output:
	// leaf: true
	// hello, server
}

// exampleT is as much of a test as a Cluster needs.
type exampleT struct {
	testing.TB
	cleanups []func()
}

func (t *exampleT) Helper()                           {}
func (t *exampleT) Output() io.Writer                 { return io.Discard }
func (t *exampleT) Errorf(format string, args ...any) { log.Panicf(format, args...) }
func (t *exampleT) Fatalf(format string, args ...any) { log.Panicf(format, args...) }
func (t *exampleT) Cleanup(f func())                  { t.cleanups = append(t.cleanups, f) }

func (t *exampleT) TempDir() string {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		t.Fatalf("make a directory: %v", err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (t *exampleT) end() {
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}
