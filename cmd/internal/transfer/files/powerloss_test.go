package files

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/powerloss"
)

func TestReceivedFileSurvivesPowerLoss(t *testing.T) {
	const name, missing = "file", "no file"
	dir := t.TempDir()
	r, err := NewReceiver(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	disk := powerloss.NewDisk(dir)
	r.disk = disk
	checker := powerloss.Check(t, disk, func(dir string) string {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return missing
		}
		return string(text)
	})

	previous := missing
	for _, text := range []string{"first", strings.Repeat("longer ", 200), "short"} {
		var stream bytes.Buffer
		if err := WriteLine(&stream, Header{Name: name, Size: int64(len(text))}); err != nil {
			t.Fatal(err)
		}
		sum := sha256.Sum256([]byte(text))
		stream.WriteString(text)
		stream.Write(sum[:])

		checker.Expect(previous, text)
		if err := r.serve(t.Context(), func(error) {}, "sender", bufio.NewReader(&stream), io.Discard); err != nil {
			t.Fatal(err)
		}
		checker.Expect(text)
		previous = text
	}
}
