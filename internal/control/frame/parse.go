package frame

import (
	"bytes"
	"cmp"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/jsonlimit"
)

var (
	// lenient accepts lone surrogates, which JavaScript and Python strings can contain, as U+FFFD.
	lenient = json.JoinOptions(jsontext.AllowInvalidUTF8(true), jsonv1.FormatDurationAsNano(true))
	strict  = json.JoinOptions(lenient, json.RejectUnknownMembers(true))
)

// shortLine is the length up to which a line cannot take much memory to decode, whatever it contains.
const shortLine = 512

// ParseText parses a frame from a websocket text message. After an error, f's Type, Ref and Seq are still set if they
// could be read.
func ParseText(data []byte, f *FromClient) error {
	size, err := new(clientParser).parse(data, f)
	if broken, ok := errors.AsType[BrokenError](err); ok {
		return broken.Fault // not fatal here, because the websocket delimits the frames
	}
	if err == nil && size != noSize {
		return usage("a text message cannot have a raw body; use body or body_base64, or binary messages")
	}
	return err
}

// clientParser decodes the lines of a client's frames.
type clientParser struct {
	cache lineCache
	f     FromClient
	size  bodySize

	// finish moves these values into f.
	text, base64, to *string
	owner            []byte
	topic, group     string
	verdicts         [api.Deferred]bool
}

// parse parses a frame's line, and returns the size of the raw body that follows it. The size is valid even after an
// error, except for a BrokenError.
func (p *clientParser) parse(line []byte, f *FromClient) (size int64, err error) {
	if p.cache.update(line) {
		*f = p.f
		return int64(p.size), nil
	}
	err = p.decode(line)
	if errors.Is(err, jsontext.ErrDuplicateName) {
		line = withoutDuplicates(line)
		err = p.decode(line)
	}
	if err != nil {
		size, err = reject(line, f, err)
	} else {
		*f, size = p.f, int64(p.size)
	}
	if err == nil && f.Body == nil && (f.IsMessage() || f.Type == TypeAnswer) {
		p.cache.keep(line)
	}
	if len(p.cache.line) == 0 {
		*p = clientParser{cache: p.cache} // releases large values
	}
	return size, err
}

// withoutDuplicates keeps only the last of the fields that have the same name. It returns an invalid line unchanged.
func withoutDuplicates(line []byte) []byte {
	var fields map[string]jsontext.Value
	if json.Unmarshal(line, &fields, lenient, jsontext.AllowDuplicateNames(true)) != nil {
		return line
	}
	unique, _ := json.Marshal(fields, lenient, jsontext.AllowDuplicateNames(true), json.Deterministic(true)) // all values are valid
	return unique
}

func (p *clientParser) decode(line []byte) error {
	p.cache.reset()
	*p = clientParser{cache: p.cache, size: noSize}
	if !utf8.Valid(line) {
		return BrokenError{usage("the frame is not UTF-8; put binary data into body_base64, or send it raw with size")}
	}
	if len(line) > shortLine {
		if err := jsonlimit.Check(line); err != nil {
			return usage("the frame is invalid: %v; a listener can have up to 64 topics, and a message up to 16 headers", err)
		}
	}
	kind := typeOf(line)
	fields := p.structFor(string(kind))
	if fields == nil {
		return unknownType(string(kind))
	}
	if string(kind) != api.KindPublish {
		p.f.Topic = api.DefaultTopic
	}
	options := strict
	if string(kind) == TypeHello || string(kind) == TypeReport {
		options = lenient
	}
	if err := json.Unmarshal(line, fields, options); err != nil {
		return explain(string(kind), err)
	}
	return cmp.Or(p.finish(), p.finishBody())
}

// typeOf returns the type of the frame in line. The type normally comes first, and can then be found without decoding.
func typeOf(line []byte) []byte {
	if rest, ok := bytes.CutPrefix(line, []byte(`{"type":"`)); ok {
		if kind, _, _ := bytes.Cut(rest, []byte{'"'}); isPlainText(kind) {
			return kind
		}
	}
	var f FromClient
	_, _ = reject(line, &f, nil) // parse reports an invalid line
	return []byte(f.Type)
}

func (p *clientParser) finish() error {
	f := &p.f
	if !f.hasTopic() {
		f.Topic = ""
	}
	if p.topic != "" && f.Listener.Topics == nil {
		f.Listener.Topics = []string{p.topic}
	}
	if p.group != "" {
		f.Listener.Groups = []string{p.group}
	}
	for verdict, isSet := range p.verdicts {
		if isSet {
			f.Answer.Verdict = api.Verdict(verdict)
		}
	}
	if p.owner != nil {
		if len(p.owner) == 0 || f.Owner != "" {
			return usage("owner_base64 must not be empty or accompany owner")
		}
		f.Owner = string(p.owner)
	}
	if p.to == nil {
		return nil
	}
	f.Node = *p.to
	if f.Type == api.KindBroadcast {
		return asUsage(api.CheckBroadcastGroup(f.Node, api.InFrame))
	}
	return asUsage(api.CheckQueryTarget(f.Node, api.InFrame))
}

func (p *clientParser) finishBody() (err error) {
	switch {
	case p.text != nil && p.base64 != nil:
		return usage("the frame has both a body and a body_base64")
	case p.size != noSize && (p.text != nil || p.base64 != nil):
		return usage("the frame has both a size and a body; size announces a raw body that follows the line")
	}
	p.f.Body, err = decodeBody(p.text, p.base64)
	if err != nil {
		return usage("body_base64 is not base64: %v", err)
	}
	if size := len(p.f.Body); size > api.MaxMessage {
		return tooLarge(int64(size))
	}
	return nil
}

func tooLarge(size int64) error { return api.TooLarge("the body", fmt.Sprintf("%d bytes", size)) }
