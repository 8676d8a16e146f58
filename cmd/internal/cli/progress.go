package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/display"
)

// progressInterval is the shortest time between two updates of a progress bar.
const progressInterval = 100 * time.Millisecond

// progress draws a bar for the bytes that are written to it.
type progress struct {
	terminal io.Writer
	name     string
	first    int64 // offset at start
	at       int64
	total    int64
	start    time.Time
	shown    time.Time
}

// Write counts b.
func (p *progress) Write(b []byte) (int, error) {
	p.at += int64(len(b))
	if now := time.Now(); now.Sub(p.shown) >= progressInterval {
		p.shown = now
		p.show()
	}
	return len(b), nil
}

// Close draws the bar once more and ends its line.
func (p *progress) Close() error {
	p.show()
	_, err := fmt.Fprintln(p.terminal)
	return err
}

func (p *progress) show() {
	const width = 30
	share := 1.0
	if p.total > 0 {
		share = float64(p.at) / float64(p.total)
	}
	full := int(share * width)
	rate := float64(p.at-p.first) / max(time.Since(p.start).Seconds(), 0.001)
	// The fields have fixed widths, so the line covers the previous one without escape codes.
	fmt.Fprintf(p.terminal, "\r%s [%s%s] %3.0f%%  %8s of %s  %8s/s", display.Line(p.name), strings.Repeat("#", full), strings.Repeat(".", width-full),
		100*share, amount(p.at), amount(p.total), amount(int64(rate)))
}

// amount formats a number of bytes.
func amount(n int64) string {
	for _, unit := range []string{"B", "KiB", "MiB", "GiB"} {
		if n < 10000 {
			return fmt.Sprintf("%d %s", n, unit)
		}
		n /= 1024
	}
	return fmt.Sprintf("%d TiB", n)
}
