//go:build integration

package harness

import (
	"os"
	"testing"
)

func TestMain(m *testing.M) {
	Role("echo", echo)
	os.Exit(Main(m))
}
