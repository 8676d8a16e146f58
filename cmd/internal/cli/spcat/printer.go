package spcat

import (
	"bytes"
	"io"
	"sync"

	"github.com/parley-mesh/parley/internal/text/display"
)

// Printer prints each message with a single write, so that a reader sees it immediately.
type Printer struct {
	Out      io.Writer
	Format   Format
	Terminal bool                 // Out is a terminal: Line escapes control characters
	Kind     string               // for JSON: the role
	JSON     func(v Record) error // writes a line

	mu  sync.Mutex
	buf []byte
}

// maxRetained limits the buffer that a Printer keeps for the next message, in bytes.
const maxRetained = 64 << 10

func (p *Printer) Print(m Message) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.Format == No:
		return nil
	case p.Format == JSON:
		return p.JSON(newRecord(p.Kind, m))
	case p.Format == Raw:
		_, err := p.Out.Write(m.Body)
		return err
	case p.Format == Line && p.Terminal:
		p.buf = append(display.AppendText(p.buf[:0], bytes.TrimSuffix(m.Body, []byte("\n"))), '\n')
	default:
		p.buf = p.Format.Append(p.buf[:0], m.Body)
	}
	_, err := p.Out.Write(p.buf)
	if cap(p.buf) > maxRetained {
		p.buf = nil
	}
	return err
}
