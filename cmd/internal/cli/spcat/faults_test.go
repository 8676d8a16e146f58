package spcat

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

func TestTimeoutNamesItsFlag(t *testing.T) {
	p, err := sp.NewPusher(sp.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	s := &socketRun{sock: p.Socket}
	blocked := func(ctx context.Context, _ []byte) error {
		<-ctx.Done()
		return ctx.Err()
	}
	for flag, err := range map[string]error{
		"--send-timeout": sendOne(t.Context(), blocked, nil, time.Nanosecond),
		"--recv-timeout": &TimeoutError{What: "no answer was taken"}, // the flag is chosen by type, not by text
	} {
		if got := s.explain(t.Context(), err); !strings.Contains(got.Error(), "raise "+flag) {
			t.Errorf("got %v, want advice to raise %s", got, flag)
		}
	}
}
