package sharedoutbox

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	frameVersion   = 1
	framePrefix    = 1 + 4
	maxRequestHead = 8 << 10
)

// The operations of a request. All but opPing are methods of Store.
const (
	opPing   = "ping"
	opPut    = "put"
	opJob    = "job"
	opShow   = "show"
	opRemove = "remove"
	opRetry  = "retry"
	opCounts = "counts"
	opList   = "list"
)

// payload is the part of a frame that follows its head.
type payload struct {
	headers codec.Headers
	body    []byte
}

type request struct {
	Op string `json:"op"`

	Message  Message           `json:"message,omitzero"`
	PlainKey string            `json:"plain_key,omitempty"` // see wiring.PutOptions
	Put      wiring.PutRequest `json:"put,omitzero"`

	ID     string `json:"id,omitempty"`
	Action string `json:"action,omitempty"` // of opJob; see api.JobCall
	Notify bool   `json:"notify,omitempty"` // of opJob: the caller is waiting for the job to finish

	List ListQuery `json:"list,omitzero"`

	payload
}

// stateOnly is the body of an opJob request that leaves the job's result unread. It is not a field of the head, because
// hosts reject the fields that they do not know.
const stateOnly = "state only"

func jobRequest(call api.JobCall) *request {
	r := &request{Op: opJob, ID: call.ID, Action: call.Action}
	if !call.ReadsResult {
		r.body = []byte(stateOnly)
	}
	return r
}

func (r *request) changesOutbox() bool {
	return r.Op == opPut || r.Action != "" || !r.isIdempotent()
}

// isIdempotent reports whether r is safe to repeat if its reply was lost. Repeating a retry could rerun a job that has
// failed again, and repeating a removal would report a missing job.
func (r *request) isIdempotent() bool {
	return r.Op != opRetry && r.Op != opRemove && r.Action != api.JobRetry
}

type reply struct {
	// Fault is set if the call failed. With api.CodeUnavailable, the node is not serving the outbox at the moment.
	Fault *api.Fault `json:"fault,omitempty"`

	// These are set by the servers of a replicated outbox. Generation changes when the outbox is created or recovered.
	Redirect   *redirect `json:"redirect,omitempty"`
	Generation int64     `json:"generation,omitempty"`

	ID     string            `json:"id,omitempty"`
	Job    api.Job           `json:"job,omitzero"`
	Entry  api.OutboxEntry   `json:"entry,omitzero"`
	Counts []api.OutboxCount `json:"counts,omitempty"`
	Page   Page              `json:"page,omitzero"`

	HasOptions bool `json:"has_options,omitempty"` // api.Job.HasOptions, which is not part of that type's JSON

	payload
}

// redirect means that a call had no effect, because the server is not the leader.
type redirect struct {
	Leader string `json:"leader,omitempty"`
	Reason string `json:"reason"` // shown if the caller finds no leader
	Remedy string `json:"remedy"`
}

func (r *redirect) Error() string { return r.Reason }

func encodeFrame(head any, p payload) ([]byte, error) {
	const usualHead = 256
	buf := bytes.NewBuffer(make([]byte, framePrefix, framePrefix+usualHead+wirefmt.HeadersSize(p.headers)+len(p.body)))
	encoder := json.NewEncoder(buf)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(head); err != nil {
		return nil, err
	}
	frame := buf.Bytes()
	frame[0] = frameVersion
	binary.BigEndian.PutUint32(frame[1:], uint32(len(frame)-framePrefix))
	return append(wirefmt.AppendHeaders(frame, p.headers), p.body...), nil
}

var errTruncated = errors.New("the frame is truncated")

// splitFrame returns the parts of frame without copying them.
func splitFrame(frame []byte) (head []byte, p payload, err error) {
	if len(frame) < framePrefix {
		return nil, p, errTruncated
	}
	if frame[0] != frameVersion {
		return nil, p, fmt.Errorf("unknown frame version %d", frame[0])
	}
	size, rest := binary.BigEndian.Uint32(frame[1:]), frame[framePrefix:]
	if uint64(size) > uint64(len(rest)) {
		return nil, p, errTruncated
	}
	p.headers, p.body, err = wirefmt.CutHeaders(rest[size:])
	return rest[:size], p, err
}

func parseRequest(frame []byte) (*request, error) {
	head, p, err := splitFrame(frame)
	if err != nil {
		return nil, err
	}
	if len(head) > maxRequestHead {
		return nil, &codec.LimitError{What: "head", Size: len(head), Limit: maxRequestHead}
	}
	r := &request{payload: p}
	decoder := json.NewDecoder(bytes.NewReader(head))
	decoder.DisallowUnknownFields()
	return r, decoder.Decode(r)
}

func parseReply(frame []byte) (*reply, error) {
	head, p, err := splitFrame(frame)
	if err != nil {
		return nil, err
	}
	r := &reply{payload: p}
	return r, json.Unmarshal(head, r)
}
