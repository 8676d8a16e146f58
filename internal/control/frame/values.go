package frame

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/humantime"
)

// These types decode the values of fields that have rules of their own. None of them is given a JSON null.
type (
	number   uint64
	bodySize int64
	text     string
	nonEmpty string
	duration time.Duration // positive
	timeout  duration      // may also be an empty string, which selects the default
	attempts int
	parallel int // not zero, which would select a default that may be larger
	headers  codec.Headers
)

// noSize is the size of a frame without a raw body.
const noSize = -1

// mustBe is the error for a value of the wrong type. It describes the right one.
type mustBe string

func (e mustBe) Error() string { return "it must be " + string(e) }

const (
	aNumber   mustBe = "a whole number"
	aString   mustBe = "a string"
	aDuration mustBe = `a positive duration, such as "500ms" or "5s"`
	aHeaders  mustBe = "an object of strings"
)

var errEmpty = errors.New("it is empty")

func (n *number) UnmarshalJSON(data []byte) error {
	parsed, err := strconv.ParseUint(string(data), 10, 64)
	if err != nil {
		return aNumber
	}
	*n = number(parsed)
	return nil
}

func (s *bodySize) UnmarshalJSON(data []byte) error {
	var n number
	if n.UnmarshalJSON(data) != nil || n > math.MaxInt64 {
		return aNumber
	}
	*s = bodySize(n)
	return nil
}

func (t *text) UnmarshalJSON(data []byte) error {
	if data[0] != '"' {
		return aString
	}
	var buf [64]byte
	unquoted, _ := jsontext.AppendUnquote(buf[:0], data) // its only error reports that a lone surrogate became U+FFFD
	if *t != text(unquoted) {                            // saves an allocation
		*t = text(unquoted)
	}
	return nil
}

func (s *nonEmpty) UnmarshalJSON(data []byte) error {
	if string(data) == `""` {
		return errEmpty
	}
	return (*text)(s).UnmarshalJSON(data)
}

func (d *duration) UnmarshalJSON(data []byte) error {
	var s nonEmpty
	if data[0] != '"' {
		return aDuration
	}
	if err := s.UnmarshalJSON(data); err != nil {
		return err
	}
	parsed, ok := humantime.ParseDuration(string(s))
	if !ok || parsed <= 0 {
		return fmt.Errorf("%.40q is not %s", s, string(aDuration))
	}
	*d = duration(parsed)
	return nil
}

func (t *timeout) UnmarshalJSON(data []byte) error {
	if string(data) == `""` {
		*t = 0
		return nil
	}
	return (*duration)(t).UnmarshalJSON(data)
}

func (a *attempts) UnmarshalJSON(data []byte) error {
	if json.Unmarshal(data, (*int)(a)) != nil {
		return aNumber
	}
	return asUsage(api.OptionAttempts.Accept(&api.SendOptions{Attempts: int(*a)}, api.InFrame))
}

func (p *parallel) UnmarshalJSON(data []byte) error {
	if json.Unmarshal(data, (*int)(p)) != nil || *p == 0 {
		return mustBe(fmt.Sprint("a number from 1 to ", api.MaxParallel))
	}
	return nil
}

func (h *headers) UnmarshalJSON(data []byte) error {
	return json.Unmarshal(data, (*headerTokens)(h), lenient)
}

// headerTokens decodes headers faster than codec.Headers does, because it builds no map.
type headerTokens codec.Headers

func (h *headerTokens) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	if token, err := dec.ReadToken(); err != nil || token.Kind() != '{' {
		return aHeaders
	}
	pairs := make([]string, 0, 2*codec.MaxHeaders)
	for {
		token, err := dec.ReadToken()
		switch token.Kind() {
		case '"':
			pairs = append(pairs, token.String())
		case 'n':
			pairs = append(pairs, "")
		case '}':
			*(*codec.Headers)(h), err = codec.NewHeaders(pairs...)
			return err
		default:
			return errors.Join(err, aHeaders)
		}
	}
}
