package frame

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// reject reads from an invalid line the fields that are needed to address its fault, and the size of its raw body. It
// returns why, or a BrokenError if the start of the next frame is unknown.
func reject(line []byte, f *FromClient, why error) (size int64, err error) {
	*f = FromClient{}
	if errors.As(why, new(BrokenError)) {
		return noSize, why
	}
	var given struct {
		Type  jsontext.Value `json:"type"`
		Ref   jsontext.Value `json:"ref"`
		Seq   jsontext.Value `json:"seq"`
		Acked jsontext.Value `json:"acked"`
		Error jsontext.Value `json:"error"`
		Size  jsontext.Value `json:"size"`
	}
	if jsontext.Value(line).Kind() != '{' {
		return noSize, BrokenError{usage("the frame is invalid: it must be a JSON object with a type")}
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](json.Unmarshal(line, &given, lenient, jsontext.AllowDuplicateNames(true))); ok {
		return noSize, BrokenError{usage("the frame is invalid: it is not JSON at byte %d: %.100v", syntax.ByteOffset, syntax.Err)}
	}
	size = noSize
	if given.Size != nil && given.Size.Kind() != 'n' && (*bodySize)(&size).UnmarshalJSON(given.Size) != nil {
		return noSize, BrokenError{usage("the frame is invalid: size is %.40s, not a number of bytes", given.Size)}
	}
	if given.Ref != nil && f.Ref.UnmarshalJSON(given.Ref) != nil {
		why = usage("the frame is invalid: ref must be %s", string(errRef)) // explains why the fault has no ref
	}
	// A field that cannot be read stays zero, because why is the fault to report.
	_ = json.Unmarshal(given.Type, &f.Type, lenient)
	_ = json.Unmarshal(given.Seq, &f.Seq)
	_ = json.Unmarshal(given.Acked, &f.Acked)
	_ = json.Unmarshal(given.Error, &f.Answer.Err, lenient)
	return size, why
}

func unknownType(kind string) error {
	types := ClientTypes()
	return usage("unknown frame type %.40q%s", kind, suggest.Hint(kind, types, "a client can send "+strings.Join(types, ", ")))
}

// explain rewords an error of package json, which refers to Go types, for the author of a client.
func explain(kind string, err error) error {
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok { // reject reports all but a duplicate name
		return api.NewFault(api.CodeUsage, "", fmt.Sprintf("the frame is invalid: %.40q is given twice", syntax.JSONPointer.LastToken()), syntax.Err)
	}
	invalid, ok := errors.AsType[*json.SemanticError](err)
	if !ok || invalid.JSONPointer == "" {
		return asUsage(err)
	}
	name := slices.Collect(invalid.JSONPointer.Tokens())[0]
	if fault, ok := errors.AsType[*api.Fault](err); ok {
		return fault
	}
	if want, ok := errors.AsType[mustBe](err); ok {
		return usage("the frame is invalid: %s must be %s", name, string(want))
	}
	switch {
	case errors.Is(err, json.ErrUnknownName):
		known := Fields(kind)
		return usage("a frame of type %s has no field %.40q%s", kind, name, suggest.Hint(name, known, "it accepts "+strings.Join(known, ", ")))
	case errors.Is(err, errEmpty):
		return asUsage(api.Option{Name: name}.EmptyError(api.InFrame))
	case invalid.Err != nil && invalid.GoType.Kind() != reflect.Int:
		return usage("the frame is invalid: %s: %.300v", name, invalid.Err)
	}
	return usage("the frame is invalid: %s must be %s", name, describe(structFields(kind)[name].Type))
}

func describe(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Pointer:
		return describe(t.Elem())
	case reflect.Bool:
		return "true or false"
	case reflect.Int:
		return string(aNumber)
	case reflect.String:
		return string(aString)
	case reflect.Slice:
		return "a list of strings"
	}
	return "an object"
}
