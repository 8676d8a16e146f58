package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/transfer/files"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/unicast"
)

// Pipe connects in and out to a stream, and returns when both directions are closed. If to.Node is set, it opens the
// stream. Otherwise it waits for the next incoming stream on the topic until ctx is done.
func (a *Agent) Pipe(ctx context.Context, to api.SendOptions, within time.Duration, in io.ReadCloser, out io.Writer, begun func(node string)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.ctx, cancel)()
	if to.Topic == files.Topic && to.Node == "" {
		return api.Explain(api.CodeUsage, "", `this topic is reserved for "parley agent --files"`, anotherTopic, nil)
	}
	if to.Node == "" {
		return a.awaitPipe(ctx, to, in, out, begun)
	}
	opening, done := context.WithTimeout(ctx, within)
	defer done()
	if err := a.await(opening, pipeCommand(to), to, unicast.ServiceRep); err != nil {
		return err
	}
	s, err := a.openStream(opening, to)
	if err != nil {
		return pipeFault(opening, senderOf(a.Cluster), to, err)
	}
	to.Node = s.Node()
	begun(s.Node())
	return a.pipeError(ctx, to, copyBothWays(ctx, s, in, out))
}

func (a *Agent) openStream(ctx context.Context, to api.SendOptions) (*unicast.Stream, error) {
	for {
		to, err := a.resolveOwner(ctx, to)
		if err != nil {
			return nil, err
		}
		s, err := a.Mail.Stream(ctx, to.Node, to.Topic)
		noPipe := to.Topic != files.Topic && errors.Is(err, unicast.ErrNoListener)
		if !to.Wait || !noPipe && !isStopping(err) {
			return s, err
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return nil, err
		}
	}
}

func (a *Agent) awaitPipe(ctx context.Context, to api.SendOptions, in io.ReadCloser, out io.Writer, begun func(node string)) error {
	accepted := make(chan *unicast.Stream)
	result := make(chan error, 1)
	ended := make(chan struct{})
	defer close(ended)
	h := unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		select {
		case accepted <- s:
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ended:
			return errors.New("the pipe has accepted another stream, or has closed")
		}
		select {
		case err := <-result:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
	if err := a.mux.RouteStream(to.Topic, h); err != nil {
		code := api.CodeUsage
		if codec.ValidTopic(to.Topic) == nil {
			code = api.CodeTaken
		}
		return api.Explain(code, "", fmt.Sprintf("waiting for a stream on %s failed: %v", display.Word(to.Topic), err), anotherTopic, err)
	}
	var s *unicast.Stream
	select {
	case s = <-accepted:
		a.mux.UnrouteStream(to.Topic)
	case <-ctx.Done():
		a.mux.UnrouteStream(to.Topic)
		if a.ctx.Err() != nil {
			return api.Stopping("", hub.ErrStopping)
		}
		return api.NewFault(api.CodeCanceled, "", "interrupted", ctx.Err())
	}
	to.Node = s.Node()
	begun(s.Node())
	err := copyBothWays(ctx, s, in, out)
	result <- err
	return a.pipeError(ctx, to, err)
}

func (a *Agent) pipeError(ctx context.Context, to api.SendOptions, err error) error {
	switch {
	case err == nil:
		return nil
	case a.ctx.Err() != nil:
		return api.Stopping("", err)
	}
	return pipeFault(ctx, senderOf(a.Cluster), to, err)
}

func copyBothWays(ctx context.Context, s *unicast.Stream, in io.ReadCloser, out io.Writer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	up := make(chan error, 1)
	go func() {
		_, err := io.CopyBuffer(s.Writer(ctx), in, make([]byte, 128<<10))
		if err == nil {
			err = s.CloseWrite(ctx)
		} else if _, ofStream := errors.AsType[*unicast.StreamError](err); !ofStream {
			err = fmt.Errorf("%w: %w", errInput, err) // the caller has disconnected
		}
		if err != nil {
			cancel(err)
		}
		up <- err
	}()
	_, err := io.Copy(out, s.Reader(ctx))
	if err != nil {
		cancel(err)
		_ = in.Close() // unblocks a pending Read
	}
	sent := <-up
	if cause := context.Cause(ctx); cause != nil {
		err = cause // the first error of either direction
	} else if err == nil {
		err = sent
	}
	if err != nil {
		s.Reset("the program at the other end aborted the stream")
	}
	return err
}

func pipeCommand(to api.SendOptions) string {
	if to.Topic == files.Topic {
		return "cp"
	}
	return "pipe"
}

var anotherTopic = api.Advise("choose another %s", api.OptionTopic)

var errInput = errors.New("the input was interrupted")

func pipeFault(ctx context.Context, own sender, to api.SendOptions, err error) *api.Fault {
	failed, isStream := errors.AsType[*unicast.StreamError](err)
	var remote *unicast.RemoteError
	node := display.Word(to.Node)
	progress := ""
	if isStream {
		progress = fmt.Sprintf(" (%d bytes were acknowledged)", failed.Bytes)
	}
	say := func(code api.Code, why string, next api.Advice) *api.Fault {
		return api.Explain(code, "", fmt.Sprintf("the stream with %s failed%s: %s", node, progress, why), next, err)
	}
	switch {
	case !isStream && errors.Is(err, unicast.ErrNoListener) && to.Topic == files.Topic:
		return say(api.CodeNoListener, "it does not accept files", api.Advise("start its agent with --files DIRECTORY"))
	case !isStream && errors.Is(err, unicast.ErrNoListener):
		return say(api.CodeNoListener, fmt.Sprintf("no pipe is waiting on topic %s there", display.Word(to.Topic)),
			api.Advise("start %s there first, use %s, or choose another %s", api.Command("pipe"), api.OptionWait, api.OptionTopic))
	case !isStream && errors.As(err, new(*unicast.Error)), errors.As(err, new(*cluster.LookupError)) && !isStream:
		return fault(ctx, own, pipeCommand(to), to, err)
	case errors.Is(err, unicast.ErrStreamLost):
		return say(api.CodeNoReply, "the node has crashed or restarted", api.Advise("run the command again"))
	case errors.Is(err, unicast.ErrStreamTimeout):
		return say(api.CodeNoReply, "it did not respond for too long", api.Advise("the node may be stopped or unreachable. %s shows when the cluster detects a failure", api.Command("members")))
	case errors.Is(err, unicast.ErrStreamReset), errors.Is(err, unicast.ErrStreamClosed) && !errors.As(err, &remote):
		return say(api.CodeHandlerFailed, "the peer aborted it", api.Advise("see the output of the command on that node"))
	case errors.As(err, &remote) && to.Topic == files.Topic:
		return api.NewFault(api.CodeHandlerFailed, "", fmt.Sprintf("%s did not accept the file: %s; see its log for details", node, remote.Text), err)
	case errors.As(err, &remote):
		return say(api.CodeHandlerFailed, remote.Error(), api.Advise("see the log of %s for details", node))
	case errors.Is(err, unicast.ErrIdentity):
		return say(api.CodeRefused, "a certificate is no longer accepted", api.Advise("see the logs of both nodes for the reason"))
	case errors.Is(err, unicast.ErrClosing):
		return say(api.CodeNodeLeft, "the node is shutting down", api.Advise("restart that node, or wait for it with %s", api.OptionWait))
	case errors.Is(err, errInput), errors.Is(err, context.Canceled):
		return say(api.CodeCanceled, "interrupted", api.Advise("retry if it is still needed"))
	}
	if isStream {
		return say(api.CodeInternal, failed.Err.Error(), api.Advise("see the agent's log for details"))
	}
	return say(api.CodeInternal, err.Error(), api.Advise("see the agent's log for details"))
}
