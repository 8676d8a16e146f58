package frame

import (
	"encoding/json/v2"
	"fmt"

	"github.com/parley-mesh/parley/internal/control/api"
)

// agentParser decodes the lines of the agent's frames.
type agentParser struct {
	cache lineCache
	f     FromAgent
	size  bodySize
}

// agentFrame is the struct for all types of the agent's frames, which have no rules about each other's fields. Like
// the structs for a client's frames, it points into its parser.
type agentFrame struct {
	*FromAgent
	Text    *string      `json:"body"`
	Base64  *string      `json:"body_base64"`
	Ref     variable     `json:"ref"`
	Seq     variable     `json:"seq"`
	Node    variable     `json:"node"`
	Size    variable     `json:"size"`
	Message agentMessage `json:"message"`
}

type agentMessage struct {
	*api.Message
	Time          variable `json:"time"`
	ID            variable `json:"id"`
	TimeoutMillis variable `json:"timeout_ms"`
	Expires       variable `json:"expires"`
	Lane          *uint64  `json:"lane"`
	From          variable `json:"from"`
	Topic         variable `json:"topic"`
	Headers       variable `json:"headers"`
	Text          *string  `json:"body"`
	Base64        *string  `json:"body_base64"`
}

// ReadAgent reads the agent's next frame. f.Reply and f.Message.Body are valid until the next call.
// No frame can be read after an error.
func (r *Reader) ReadAgent(f *FromAgent) error {
	line, err := r.line()
	if err != nil {
		return err
	}
	p := r.agent.choose(line, `{"type":"message"`)
	if !p.cache.update(line) {
		if err := p.decode(line); err != nil {
			return fmt.Errorf("cannot parse a frame from the agent: %w", err)
		}
	}
	if p.size > api.MaxMessage {
		return fmt.Errorf("cannot parse a frame from the agent: its size is %d", p.size)
	}
	*f = p.f
	if f.Published != nil {
		f.Published = new(*f.Published) // the cache keeps the original
	}
	if p.size != noSize {
		*f.body(), err = r.raw(int(p.size))
	}
	return err
}

func (p *agentParser) decode(line []byte) (err error) {
	p.cache.reset()
	p.f, p.size = FromAgent{}, noSize
	c, f, m := &p.cache, &p.f, &p.f.Message
	fields := agentFrame{
		FromAgent: f, Ref: c.variable(&f.Ref), Seq: c.variable((*number)(&f.Seq)), Size: c.variable(&p.size),
		Node: c.variable((*text)(&f.Node)),
		Message: agentMessage{
			Message: m, Time: c.variable(&m.Time), ID: c.variable((*text)(&m.ID)), Expires: c.variable(&m.Expires),
			TimeoutMillis: c.variable((*number)(&f.TimeoutMillis)), Lane: &m.Lane,
			From: c.variable((*text)(&m.From)), Topic: c.variable((*text)(&m.Topic)), Headers: c.variable((*headers)(&m.Headers)),
		},
	}
	if err := json.Unmarshal(line, &fields, lenient); err != nil {
		return err
	}
	if f.Type == TypeMessage {
		fields.Text, fields.Base64 = fields.Message.Text, fields.Message.Base64
	}
	*f.body(), err = decodeBody(fields.Text, fields.Base64)
	isPlainResult := f.Outcome != "" && f.Stored == nil && f.Receipt == nil && (f.Published == nil || isPlainPublished(f.Published))
	if err == nil && *f.body() == nil && (f.Type == TypeMessage || f.Type == TypeResult && isPlainResult) {
		c.keep(line)
	}
	return err
}

func (f *FromAgent) body() *[]byte {
	if f.Type == TypeMessage {
		return &f.Message.Body
	}
	return &f.Reply
}
