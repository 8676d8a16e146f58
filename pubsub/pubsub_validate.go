package pubsub

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/unicast"
)

// CheckPattern validates a pattern and returns the error that Subscribe would return, which matches
// [ErrInvalid]. If the pattern uses a NATS, MQTT or AMQP wildcard, the error suggests the equivalent pattern.
func CheckPattern(p string) error {
	err := cmp.Or(checkText(p), pattern.Check(p))
	ours := pattern.Translate(p)
	if err == nil && ours != p {
		err = fmt.Errorf("the only wildcard is *, which matches the rest of a topic when it comes last; use %q%s", ours, pattern.Widening(p))
	}
	if err != nil {
		return fmt.Errorf("pattern %.80q is %w: %w", p, ErrInvalid, err)
	}
	return nil
}

// CheckTopic validates a topic and returns the error that Publish would return, which matches [ErrInvalid].
func CheckTopic(topic string) error {
	err := cmp.Or(checkText(topic), pattern.CheckNoWildcard(topic))
	if err != nil {
		return fmt.Errorf("topic %.80q is %w: %w", topic, ErrInvalid, err)
	}
	return nil
}

func checkText(s string) error {
	switch {
	case s == "":
		return errors.New("it is empty")
	case s[0] == '$':
		return unicast.ErrReservedTopic
	case strings.TrimSpace(s) != s:
		return errors.New("remove the leading or trailing whitespace")
	}
	return codec.ValidTopic(s)
}

// checkGroup validates a group name of the form "@name". The empty string means no group and is valid.
func checkGroup(group string) error {
	if group == "" {
		return nil
	}
	if strings.Contains(group, "=") {
		return fmt.Errorf("group %.80q is %w: use a name, not a tag", group, ErrInvalid)
	}
	if err := valid.Group(group); err != nil {
		return fmt.Errorf("the group is %w: %w", ErrInvalid, err)
	}
	return nil
}
