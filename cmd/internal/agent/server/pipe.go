package server

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// pipe connects the bodies of request and response to a stream, in full duplex.
// A failure after the stream has opened is reported in the trailer.
func (c *apiCall) pipe(ctx context.Context) (any, error) {
	w := c.w
	rc := http.NewResponseController(w)
	if err := rc.EnableFullDuplex(); err != nil {
		return nil, err
	}
	begun := false
	err := c.agent.Pipe(ctx, c.to, c.timeout, &pipeBody{Reader: c.r.Body, rc: rc}, &pipeWriter{w, rc}, func(node string) {
		begun = true
		w.Header().Set("Content-Type", api.TypeRaw)
		w.Header().Set("Trailer", api.HeaderFault)
		w.Header().Set(api.HeaderNode, node)
		w.WriteHeader(http.StatusOK)
		_ = rc.Flush() // the first write detects a disconnected client
	})
	if err == nil || !begun {
		return nil, err
	}
	if text, err := json.Marshal(c.fault(err, false, api.CommandLine)); err == nil {
		w.Header().Set(api.HeaderFault, strconv.QuoteToASCII(string(text)))
	}
	return nil, nil
}

// pipeBody can be closed while it is being read.
type pipeBody struct {
	io.Reader
	rc *http.ResponseController
}

func (b *pipeBody) Close() error { return b.rc.SetReadDeadline(time.Unix(1, 0)) }

type pipeWriter struct {
	w  io.Writer
	rc *http.ResponseController
}

func (p *pipeWriter) Write(b []byte) (int, error) {
	n, err := p.w.Write(b)
	if err == nil {
		err = p.rc.Flush()
	}
	return n, err
}
