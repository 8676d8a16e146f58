package frame

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/jsonlimit"
	"github.com/parley-mesh/parley/internal/text/humantime"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// noSize is the body size reported for a frame without a raw body.
const noSize = -1

// ParseText parses a frame from a websocket text message. After an error, f's Type, Ref and Seq are still set if they
// could be read.
func ParseText(data []byte, f *FromClient) error {
	size, err := parse(data, f)
	if broken, ok := errors.AsType[BrokenError](err); ok {
		return broken.Fault // not fatal here, because the websocket delimits the frames
	}
	if err == nil && size != noSize {
		return usage("a text message cannot have a raw body; use body or body_base64, or binary messages")
	}
	return err
}

// parse parses a frame's line, and returns the size of the raw body that follows it. The size is valid even after an
// error, except for a BrokenError.
func parse(line []byte, f *FromClient) (size int64, err error) {
	*f = FromClient{}
	if !utf8.Valid(line) {
		return noSize, BrokenError{usage("the frame is not UTF-8; put binary data into body_base64, or send it raw with size")}
	}
	if err := jsonlimit.Check(line); err != nil {
		var s skimmer
		s.write(line)
		return s.reject(f, usage("the frame is invalid: %v; a listener can have up to 64 topics, and a message up to 16 headers", err))
	}
	given, err := splitFields(line)
	if err != nil {
		return noSize, BrokenError{usage("%v", err)}
	}
	size, err = sizeIn(given)
	if err != nil {
		return noSize, err
	}
	if err := cmp.Or(take(given, "ref", &f.Ref), take(given, "type", &f.Type)); err != nil {
		return size, err
	}
	layout, ok := layouts[f.Type]
	if !ok {
		types := ClientTypes()
		return size, usage("unknown frame type %.40q%s", f.Type, suggest.Hint(f.Type, types, "a client can send "+strings.Join(types, ", ")))
	}
	return size, f.takeFields(layout, given)
}

func sizeIn(given map[string]json.RawMessage) (size int64, err error) {
	size = noSize
	if data, ok := given[fieldSize]; ok && (json.Unmarshal(data, &size) != nil || size < 0) {
		return noSize, BrokenError{usage("the frame is invalid: size is %.40s, not a number of bytes", data)}
	}
	return size, nil
}

func splitFields(line []byte) (given map[string]json.RawMessage, err error) {
	err = json.Unmarshal(line, &given)
	if errors.As(err, new(*json.UnmarshalTypeError)) || err == nil && given == nil {
		err = errors.New("it must be an object with a type")
	}
	if err != nil {
		return nil, fmt.Errorf("the frame is invalid: %w", err)
	}
	return given, nil
}

func (f *FromClient) takeFields(layout layout, given map[string]json.RawMessage) (err error) {
	f.setDefaults()
	namesGroup := isGiven(given, api.ParamTo)
	for _, field := range layout.fields {
		err = cmp.Or(err, f.takeField(given, field))
	}
	if layout.hasBody {
		err = cmp.Or(err, f.takeBody(given))
	}
	if err != nil {
		return err
	}
	if len(given) > 0 && f.Type != TypeHello {
		name := slices.Min(slices.Collect(maps.Keys(given)))
		known := Fields(f.Type)
		return usage("a frame of type %s has no field %.40q%s", f.Type, name, suggest.Hint(name, known, "it accepts "+strings.Join(known, ", ")))
	}
	switch {
	case namesGroup && f.Type == api.KindBroadcast:
		err = api.CheckBroadcastGroup(f.Node, api.InFrame)
	case namesGroup && (f.Type == TypeAudience || f.Type == TypeQuery):
		err = api.CheckQueryTarget(f.Node, api.InFrame)
	}
	if err != nil {
		return usage("%v", err)
	}
	return nil
}

func (f *FromClient) takeField(given map[string]json.RawMessage, field field) error {
	isPresent, isEmpty := isGiven(given, field.name), string(given[field.name]) == `""`
	err := take(given, field.name, field.in(f))
	switch {
	case err != nil || !isPresent || field.option == nil:
		return err
	case isEmpty:
		err = field.option.EmptyError(api.InFrame)
	case f.IsMessage(), f.Type == TypeQuery:
		err = field.option.Accept(&f.SendOptions, api.InFrame)
	}
	if err != nil {
		return usage("%v", err)
	}
	return nil
}

func (f *FromClient) setDefaults() {
	if f.IsMessage() && f.Type != api.KindPublish || f.Type == TypeAudience || f.Type == TypeQuery {
		f.Topic = api.DefaultTopic
	}
}

func (f *FromClient) takeBody(given map[string]json.RawMessage) error {
	isRaw, isText, isBase64 := isGiven(given, fieldSize), isGiven(given, fieldText), isGiven(given, fieldBase64)
	delete(given, fieldSize)
	var text string
	err := cmp.Or(take(given, fieldText, &text), take(given, fieldBase64, &text))
	switch {
	case err != nil:
		return err
	case isText && isBase64:
		return usage("the frame has both a body and a body_base64")
	case isRaw && (isText || isBase64):
		return usage("the frame has both a size and a body; size announces a raw body that follows the line")
	case isText:
		f.Body = []byte(text)
	case isBase64:
		if f.Body, err = base64.StdEncoding.DecodeString(text); err != nil {
			return usage("body_base64 is not base64: %v", err)
		}
	}
	if size := len(f.Body); size > api.MaxMessage {
		f.Body = nil
		return tooLarge(int64(size))
	}
	return nil
}

func tooLarge(size int64) error { return api.TooLarge("the body", fmt.Sprintf("%d bytes", size)) }

func isGiven(given map[string]json.RawMessage, name string) bool {
	data, ok := given[name]
	return ok && string(data) != "null"
}

// take decodes a field if it is present, and removes it from given.
func take(given map[string]json.RawMessage, name string, into any) (err error) {
	if isGiven(given, name) {
		err = decode(given[name], into)
	}
	delete(given, name)
	if invalid, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return usage("the frame is invalid: %s must be %s, not a JSON %.40s", name, describe(into), invalid.Value)
	}
	if err != nil {
		return usage("the frame is invalid: %s: %v", name, err)
	}
	return nil
}

func decode(data []byte, into any) error {
	switch v := into.(type) {
	case single:
		return v.decode(data)
	case several:
		into = v.list
	case verdictFlag:
		return v.decode(data)
	case *time.Duration:
		var text string
		if err := json.Unmarshal(data, &text); err != nil || text == "" {
			return err
		}
		d, ok := parseDuration(text)
		if !ok {
			return fmt.Errorf("%.40q is not %s", text, describe(into))
		}
		*v = d
		return nil
	}
	return json.Unmarshal(data, into)
}

func parseDuration(text string) (d time.Duration, ok bool) {
	d, ok = humantime.ParseDuration(text)
	return d, ok && d > 0
}

func describe(into any) string {
	switch into.(type) {
	case *bool, verdictFlag:
		return "true or false"
	case *int, *uint64:
		return "a whole number"
	case *string, **string, single:
		return "a string"
	case *[]string, several:
		return "a list of strings"
	case *time.Duration:
		return `a positive duration, such as "500ms" or "5s"`
	case *codec.Headers:
		return "an object of strings"
	}
	return "an object"
}
