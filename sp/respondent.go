package sp

import (
	"context"

	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Respondent answers surveys (SP RESPONDENT).
type Respondent struct{ *Socket }

// NewRespondent returns a respondent without connections. It fails for an invalid Config.
//
// handle and the limits are as for [NewReplier]. After a nil result or a panic the surveyor
// waits in vain.
func NewRespondent(handle func(context.Context, Inbound) []byte, cfg Config) (*Respondent, error) {
	s, err := newSocket(answering(wire.Respondent, handle), cfg)
	if err != nil {
		return nil, err
	}
	return &Respondent{s}, nil
}
