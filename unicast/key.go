package unicast

import (
	"errors"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

var errKeyRunning = errors.New("another message with the same key is still being handled")

// keyReusedPrefix begins the text that rejects a reused key. Its status is "malformed", which every
// release reports as not delivered. The prefix is part of the wire format.
const keyReusedPrefix = wiretext.KeyReused + ": "

func isKeyReused(reply *codec.Reply) bool {
	return reply.Status == codec.StatusMalformed && strings.HasPrefix(reply.Text, keyReusedPrefix)
}

// keyReusedText tells the sender of second how the first message differs, and what became of it.
func keyReusedText(first *once.Keyed, second once.Content) string {
	c := first.Content
	what := fmt.Sprintf("a %v on topic %q", c.Kind, c.Topic)
	if c.Kind == second.Kind && c.Accepted == second.Accepted && c.Topic == second.Topic {
		what += " with a different body"
	}
	return fmt.Sprintf("%s%s (%d bytes), %s", keyReusedPrefix, what, c.Size, fateOf(first))
}

func fateOf(first *once.Keyed) string {
	select {
	case <-first.Done:
	default:
		return "which is still being handled"
	}
	switch first.Answer.Status {
	case codec.StatusOK:
		if first.Content.Accepted {
			return "which was accepted"
		}
		return "which was handled"
	case codec.StatusHandlerError, codec.StatusHandlerPanic, codec.StatusReplyTooLarge:
		return "whose handler failed"
	case codec.StatusTimeout, codec.StatusForgotten:
		return "which may have been handled"
	}
	return "which has just been rejected"
}
