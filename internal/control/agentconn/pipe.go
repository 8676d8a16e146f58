package agentconn

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// Pipe connects in and out to a stream. It may return while a Read from in is still in progress.
func (c *Client) Pipe(ctx context.Context, to api.SendOptions, within time.Duration, in io.ReadCloser, out io.Writer, started func(node string)) error {
	q := to.Query()
	q.Set(api.ParamTimeout, max(within, 0).String())
	u := url.URL{Scheme: "http", Host: "parley", Path: api.PathPipe, RawQuery: q.Encode()}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // also stops the upload from in
	// Copy through a pipe, because the transport waits for a pending Read of the body, and a Read from a terminal may
	// never return.
	body, feed := io.Pipe()
	defer context.AfterFunc(ctx, func() { _ = body.CloseWithError(ctx.Err()) })()
	defer func() {
		_ = body.CloseWithError(context.Canceled)
		_ = in.Close()
	}()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, u.String(), body)
	if err != nil {
		return err
	}
	go func() { // exits at the end of in, or at its first Read after Pipe returns
		_, err := io.CopyBuffer(feed, struct{ io.Reader }{in}, make([]byte, 128<<10))
		_ = feed.CloseWithError(err)
	}()
	req.Header.Set("Content-Type", api.TypeRaw)
	req.Close = true // the agent closes a connection whose request it has not read completely
	resp, err := c.roundTrip(req)
	if err != nil {
		return c.unreachable(ctx, err, "")
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return c.fault(resp, "")
	}
	started(resp.Header.Get(api.HeaderNode))
	if _, err := io.Copy(&pipeOut{out}, resp.Body); err != nil {
		if failed, ok := errors.AsType[*outError](err); ok {
			return api.NewFault(api.CodeInternal, "", "cannot write the received data: "+failed.err.Error(), failed.err)
		}
		return c.unreachable(ctx, err, "")
	}
	quoted := resp.Trailer.Get(api.HeaderFault)
	if quoted == "" {
		return nil
	}
	f := new(api.Fault)
	text, err := strconv.Unquote(quoted)
	if err == nil {
		err = json.Unmarshal([]byte(text), f)
	}
	if err != nil {
		return api.NewFault(api.CodeInternal, "", fmt.Sprintf(`cannot read the agent's response: %v; check its version with "parley info"`, err), err)
	}
	return f
}

// pipeOut wraps write errors, to distinguish them from read errors after io.Copy.
type pipeOut struct{ w io.Writer }

type outError struct{ err error }

func (e *outError) Error() string { return e.err.Error() }

func (p *pipeOut) Write(b []byte) (int, error) {
	n, err := p.w.Write(b)
	if err != nil {
		err = &outError{err}
	}
	return n, err
}
