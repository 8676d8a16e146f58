package frame

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"
)

// Clients and commands of older releases must work with the current agent.
func TestFramesOfReleases(t *testing.T) {
	lists, _ := filepath.Glob("../../../test/released/testdata/*/frames.txt")
	if len(lists) == 0 {
		t.Fatal("found no release")
	}
	for _, list := range lists {
		text, err := os.ReadFile(list)
		if err != nil {
			t.Fatal(err)
		}
		frames := NewReader(bytes.NewReader(text))
		for number := 1; err != io.EOF; number++ {
			err = frames.ReadClient(new(FromClient))
			if err != nil && err != io.EOF {
				t.Fatalf("%s: frame %d: %v", list, number, err)
			}
		}
	}
}
