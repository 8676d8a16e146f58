package api

import (
	"encoding/json"
	"io"
)

// FaultWithOutput is the JSON form of a [Fault] that includes its Output.
type FaultWithOutput struct {
	faultFields
	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
}

// faultFields is a Fault without its JSON methods.
type faultFields Fault

// maxCause limits the length of a Cause in JSON. A longer one is omitted, because Message and Reason already contain
// it, and a third copy could exceed MaxJSON.
const maxCause = 256

func (f *Fault) fields() faultFields {
	fields := faultFields(*f)
	if len(f.Cause) > maxCause {
		fields.Cause = ""
	}
	return fields
}

// MarshalJSON encodes f without its output.
func (f *Fault) MarshalJSON() ([]byte, error) { return json.Marshal(f.fields()) }

func (f *Fault) WithOutput() FaultWithOutput {
	j := FaultWithOutput{faultFields: f.fields()}
	j.Body, j.Base64 = f.outputText()
	return j
}

func (f *Fault) outputText() (text, encoded *string) {
	if f.ExitCode == 0 {
		return nil, nil
	}
	return BodyText(f.Output)
}

// DecodeFault reads the JSON body of a failed HTTP call.
func DecodeFault(body io.Reader) (*Fault, error) {
	f := new(Fault)
	err := json.NewDecoder(io.LimitReader(body, MaxJSON)).Decode(f)
	f.parseText()
	return f, err
}
