package ratelog

import (
	"bytes"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A frequent message is logged occasionally with a count of suppressed lines. Other messages are not affected.
func TestRepeatedLinesAreSuppressedAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		log := New(slog.New(slog.NewTextHandler(&out, nil)))
		for range 1000 {
			log.Warn("often")
		}
		log.Warn("other")
		time.Sleep(time.Second)
		log.Warn("often", slog.Int("n", 1))
		time.Sleep(time.Second)
		log.Warn("often")
		lines := strings.Split(strings.TrimSpace(out.String()), "\n")
		want := []string{"msg=often", "msg=other", "msg=often n=1 suppressed=999", "msg=often"}
		if len(lines) != len(want) {
			t.Fatalf("got %d lines, want 4:\n%s", len(lines), out.String())
		}
		for i, l := range lines {
			if !strings.HasSuffix(l, want[i]) {
				t.Errorf("line %d is %q, want %q", i+1, l, want[i])
			}
		}
	})
}

// Each kind gets a few lines. Kinds beyond maxKinds share one allowance.
func TestEachKindHasItsOwnLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		log := NewLimited(slog.New(slog.NewTextHandler(&out, nil)), 3, time.Minute)
		for range 10 {
			log.Line("a", slog.LevelInfo, "one")
			log.Line("a", slog.LevelInfo, "another")
			log.Debug("not wanted")
		}
		if n := strings.Count(out.String(), "\n"); n != 3 {
			t.Errorf("got %d lines, want 3", n)
		}
		for range 2 {
			out.Reset()
			for i := range 10 * maxKinds {
				log.Line(strconv.Itoa(i), slog.LevelInfo, "many")
			}
			if n := strings.Count(out.String(), "\n"); n < maxKinds || n > maxKinds+3 {
				t.Errorf("got %d lines of many kinds, want about maxKinds", n)
			}
			time.Sleep(time.Minute)
		}
	})
}
