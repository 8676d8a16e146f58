package api

import "encoding/base64"

// MaxFaultWithOutput is the size of the largest FaultWithOutput in JSON, in which one byte can take six.
const MaxFaultWithOutput = MaxJSON + 6*MaxMessage

// FaultWithOutput is the JSON form of a [Fault] that includes its Output. Commands of earlier releases cannot read a
// fault that large, so the control socket sends it only for a call with [HeaderOutput].
type FaultWithOutput struct {
	faultFields
	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
}

// faultFields is a Fault without its JSON methods.
type faultFields Fault

// WithOutput returns f for JSON, with its output if it has an ExitCode.
func (f *Fault) WithOutput() FaultWithOutput {
	j := FaultWithOutput{faultFields: faultFields(*f)}
	j.Body, j.Base64 = f.outputText()
	return j
}

func (f *Fault) outputText() (text, encoded *string) {
	if f.ExitCode == 0 {
		return nil, nil
	}
	return BodyText(f.Output)
}

// Decode is the inverse of [Fault.WithOutput].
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
