package self

import (
	"os"
	"path/filepath"
	"testing"
)

func TestHugeEpochFileIsSetAside(t *testing.T) {
	dir, log := t.TempDir(), &recorder{}
	if err := os.WriteFile(filepath.Join(dir, epochFile), make([]byte, maxEpochFile+1), 0o600); err != nil {
		t.Fatal(err)
	}
	if epoch, err := NextEpoch(dir, 7, log.logger(0)); epoch != 7 || err != nil {
		t.Fatalf("NextEpoch = %d, %v; want 7, nil", epoch, err)
	}
	if !log.has("WARN", "damaged epoch file aside", "the limit is 4 KiB") {
		t.Error("the log does not mention the limit")
	}
}
