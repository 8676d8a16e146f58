package runner

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/control/api"
)

type answer struct {
	err      error  // why the message failed
	reply    []byte // the reply to a request, or the result of a stored job
	badReply error  // why the reply cannot be sent
}

// errNoAnswer means that a line of a worker's standard output is log output, not an answer.
var errNoAnswer = errors.New("the line is not a reply")

var errReplyTooLarge = fmt.Errorf("the reply exceeds the limit of %d bytes", api.MaxMessage)

// answerKeys holds the keys that are read from a worker's line. Other keys are ignored, so a worker may modify the
// object that it received and write it back.
type answerKeys struct {
	ID     json.RawMessage `json:"id"`
	Body   json.RawMessage `json:"body"`
	Base64 json.RawMessage `json:"body_base64"`
	Error  json.RawMessage `json:"error"`
	Exit   json.RawMessage `json:"exit"`
	Delay  json.RawMessage `json:"delay"`

	// Logging libraries write one of these.
	Level     json.RawMessage `json:"level"`
	LevelName json.RawMessage `json:"levelname"`
	Severity  json.RawMessage `json:"severity"`
	ECSLevel  json.RawMessage `json:"log.level"`
}

func (k *answerKeys) hasBody() bool { return k.Body != nil || k.Base64 != nil }

func (k *answerKeys) hasLevel() bool {
	return k.Level != nil || k.LevelName != nil || k.Severity != nil || k.ECSLevel != nil
}

// parseAnswer parses a line of a worker's output. id identifies the worker's unanswered message, and is empty if
// there is none. It returns errNoAnswer for log output, and another error for a malformed answer.
func parseAnswer(line []byte, id string) (answer, error) {
	line = bytes.TrimSpace(line)
	if !bytes.HasPrefix(line, []byte("{")) || id == "" {
		return answer{}, errNoAnswer
	}
	var keys answerKeys
	if err := json.Unmarshal(line, &keys); err != nil {
		switch {
		case !beginsWithID(line, id):
			return answer{}, errNoAnswer
		case len(line) > api.MaxMessage: // the line was cut at maxAnswerLine; fail the message, but keep the worker
			return answer{err: errReplyTooLarge}, nil
		}
		return answer{}, fmt.Errorf("it is not a single JSON object: %v", err)
	}
	var named string
	_ = json.Unmarshal(keys.ID, &named) // a non-string value cannot match the ID
	switch {
	case keys.hasLevel() && !keys.hasBody():
		return answer{}, errNoAnswer
	case named == id:
		return keys.answer(), nil
	case keys.hasLevel() || !keys.hasBody() && keys.Error == nil:
		return answer{}, errNoAnswer
	}
	return answer{}, errors.New(`its "id" does not match the current message`)
}

func beginsWithID(line []byte, id string) bool {
	words := bytes.FieldsFunc(line[:min(len(line), len(id)+16)], func(r rune) bool { return strings.ContainsRune(`{"':, `, r) })
	return len(words) >= 2 && string(words[0]) == "id" && string(words[1]) == id
}

func (k *answerKeys) answer() answer {
	var code int
	_ = json.Unmarshal(k.Exit, &code) // a non-integer value is ignored
	text, failed := errorText(k.Error)
	if failed || code != 0 {
		text = strings.TrimSpace(fmt.Sprintf("%.*s", shell.TailBytes, strings.ToValidUTF8(text, "\uFFFD")))
		return answer{err: &exitError{text: cmp.Or(text, "failed without a reason"), code: code, delay: k.delay()}}
	}
	reply, err := k.reply()
	if err == nil && len(reply) > api.MaxMessage {
		err = errReplyTooLarge
	}
	if err != nil {
		return answer{badReply: err}
	}
	return answer{reply: reply}
}

func (k *answerKeys) delay() (text string) {
	if json.Unmarshal(k.Delay, &text) != nil {
		return string(k.Delay)
	}
	return text
}

// errorText interprets the "error" key. The zero value of any JSON type means success.
func errorText(value json.RawMessage) (text string, failed bool) {
	if slices.Contains([]string{"", "null", "false", `""`, "0", "{}", "[]"}, string(value)) {
		return "", false
	}
	var object struct{ Message string }
	switch {
	case string(value) == "true":
		return "", true
	case json.Unmarshal(value, &text) == nil:
		return text, true
	case json.Unmarshal(value, &object) == nil && object.Message != "":
		return object.Message, true
	}
	return string(value), true
}

// reply returns the reply body. A body that is not a string is returned as JSON.
func (k *answerKeys) reply() (reply []byte, err error) {
	var text string
	switch {
	case !utf8.Valid(k.Body):
		return nil, errors.New(`the worker's "body" is not UTF-8; use "body_base64" for binary data`)
	case k.Body == nil, string(k.Body) == "null", string(k.Body) == `""`:
	case json.Unmarshal(k.Body, &text) == nil:
		return []byte(text), nil
	default:
		return k.Body, nil
	}
	if k.Base64 != nil && json.Unmarshal(k.Base64, &reply) != nil {
		return nil, errors.New(`the worker's "body_base64" is not base64`)
	}
	return reply, nil
}
