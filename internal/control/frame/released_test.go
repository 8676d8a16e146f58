package frame

import (
	"bytes"
	"io"
	"os"
	"testing"
)

// The clients and the command of the released version must work with the current agent.
func TestReleasedFrames(t *testing.T) {
	text, err := os.ReadFile("../../../test/released/testdata/7218594/frames.txt")
	if err != nil {
		t.Fatal(err)
	}
	frames := NewReader(bytes.NewReader(text))
	for number := 1; err != io.EOF; number++ {
		err = frames.ReadClient(new(FromClient))
		if err != nil && err != io.EOF {
			t.Fatalf("frame %d: %v", number, err)
		}
	}
}
