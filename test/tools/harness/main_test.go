//go:build integration

package harness

import (
	"os"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	Role("echo", echo)
	os.Exit(Main(m, func() error { return goleak.Find() }))
}
