package api

import (
	"encoding/base64"
	"encoding/json"
)

// MaxFaultWithOutput is the maximum size of a FaultWithOutput in JSON, where escaping can turn one byte into six.
const MaxFaultWithOutput = MaxJSON + 6*MaxMessage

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

func (j FaultWithOutput) Decode() (f *Fault, err error) {
	switch {
	case j.Body != nil:
		j.Output = []byte(*j.Body)
	case j.Base64 != nil:
		j.Output, err = base64.StdEncoding.DecodeString(*j.Base64)
	}
	f = (*Fault)(&j.faultFields)
	f.parseText()
	return f, err
}
