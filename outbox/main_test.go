package outbox_test

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) {
	if role := os.Getenv(envRole); role != "" {
		child(role)
		return
	}
	if dir := os.Getenv(envShrinkDir); dir != "" {
		shrinkForEver(dir)
	}
	testwait.Overlap(8)
	os.Exit(testwait.Main(m))
}
