package api

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"
)

// Code identifies a kind of failure. Codes are stable, so scripts may rely on them.
type Code string

// The error codes. The table below maps each to an exit code and an HTTP status.
const (
	CodeInternal      Code = "internal"          // an unexpected error
	CodeUsage         Code = "usage"             // the call is invalid
	CodeCanceled      Code = "canceled"          // the caller gave up
	CodeUnreachable   Code = "agent_unreachable" // no agent, or it does not answer
	CodeAmbiguous     Code = "agent_ambiguous"   // several agents, and none was selected
	CodeUnknownNode   Code = "unknown_node"      // no member has the name
	CodeEmptyGroup    Code = "empty_group"       // the group has no live member
	CodeNodeLeft      Code = "node_left"         // the node has left the cluster
	CodeNodeFailed    Code = "node_failed"       // the node stopped answering probes
	CodeTimeout       Code = "timeout"           // the deadline or the time to live has passed
	CodeNoReply       Code = "no_reply"          // the connection to the node could not be made, or broke
	CodePartial       Code = "partial"           // an operation on several targets failed for some
	CodeHandlerFailed Code = "handler_failed"    // the handler returned an error
	CodeNoListener    Code = "no_listener"       // the receiver has no listener for the topic
	CodeNoService     Code = "no_service"        // the node has no mailbox
	CodeRefused       Code = "refused"           // the policy denies the call, the wrong node answered, or the keys differ
	CodeBusy          Code = "busy"              // a limit was reached
	CodeTaken         Code = "name_taken"        // another process on this node offers the service
	CodeNameConflict  Code = "name_conflict"     // another node has taken the name of the agent
	CodeKeyReused     Code = "key_reused"        // the idempotency key belongs to another message
	CodeTooLarge      Code = "too_large"         // over a size limit
	CodeNoOutbox      Code = "no_outbox"         // the agent has no data directory
	CodeUnavailable   Code = "unavailable"       // the outbox cannot serve the call at the moment
	CodeNoMessage     Code = "no_such_message"   // the outbox has no such message
	CodeJobFailed     Code = "job_failed"        // the stored job is a dead letter
	CodeJobCancelled  Code = "job_cancelled"     // the stored job was removed
	CodeNoResult      Code = "no_result"         // the stored job succeeded, but stored no reply
	CodeNoMap         Code = "no_such_map"       // the agent does not have the map
	CodeNoKey         Code = "no_such_key"       // the map does not have the key
	CodeDiskFull      Code = "disk_full"         // no space for the message
	CodeStorage       Code = "storage"           // stored data cannot be read or written, or is damaged

	CodeUnauthorized Code = "unauthorized"       // gateway: no token, or a wrong one
	CodeForbidden    Code = "forbidden"          // the caller lacks the right, or the gateway does not allow its host name or origin
	CodeNoPath       Code = "no_such_path"       // gateway: no public route has the path
	CodeMethod       Code = "method_not_allowed" // gateway: the path does not support the method
)

// table maps each code to an exit code and an HTTP status. Fault.HTTPStatus may return statusNoRetry instead.
var table = map[Code]struct{ exit, http int }{
	CodeInternal:      {1, http.StatusInternalServerError},
	CodeUsage:         {1, http.StatusBadRequest},
	CodeCanceled:      {1, 499},
	CodeUnreachable:   {2, http.StatusServiceUnavailable},
	CodeAmbiguous:     {2, http.StatusServiceUnavailable},
	CodeUnknownNode:   {3, http.StatusNotFound},
	CodeEmptyGroup:    {3, http.StatusNotFound},
	CodeNodeLeft:      {4, http.StatusGone},
	CodeNodeFailed:    {4, http.StatusBadGateway},
	CodeTimeout:       {5, http.StatusGatewayTimeout},
	CodeNoReply:       {5, http.StatusBadGateway},
	CodePartial:       {6, statusNoRetry},
	CodeHandlerFailed: {7, statusNoRetry},
	CodeNoListener:    {7, http.StatusBadGateway},
	CodeNoService:     {7, http.StatusBadGateway},
	CodeRefused:       {8, http.StatusBadGateway},
	CodeBusy:          {8, http.StatusTooManyRequests},
	CodeTaken:         {8, http.StatusConflict},
	CodeKeyReused:     {8, http.StatusUnprocessableEntity},
	CodeTooLarge:      {9, http.StatusRequestEntityTooLarge},
	CodeNameConflict:  {10, http.StatusConflict},
	CodeNoOutbox:      {1, http.StatusBadRequest},
	CodeUnavailable:   {2, http.StatusServiceUnavailable},
	CodeNoMessage:     {1, http.StatusNotFound},
	CodeJobFailed:     {7, statusNoRetry},
	CodeJobCancelled:  {4, http.StatusGone},
	CodeNoResult:      {6, statusNoRetry},
	CodeNoMap:         {1, http.StatusNotFound},
	CodeNoKey:         {3, http.StatusNotFound},
	CodeDiskFull:      {8, http.StatusInsufficientStorage},
	CodeStorage:       {1, http.StatusInternalServerError},
	CodeUnauthorized:  {8, http.StatusUnauthorized},
	CodeForbidden:     {8, http.StatusForbidden},
	CodeNoPath:        {1, http.StatusNotFound},
	CodeMethod:        {1, http.StatusMethodNotAllowed},
}

// Outcomes of a message, as an error reports them.
const (
	NotDelivered  = "NOT DELIVERED"  // not handled, and never will be
	Unknown       = "UNKNOWN"        // it may or may not have been handled
	HandlerFailed = "HANDLER FAILED" // the handler ran and failed
)

// Fault is the error type of all calls. It is readable by both people and scripts, and is sent as JSON.
//
// Message and Reason are rendered from the fault's parts. To change them, use a method such as [Fault.WithAdvice].
type Fault struct {
	Code    Code     `json:"code"`
	Exit    int      `json:"exit,omitempty"`    // exit code of a command; the gateway omits it
	Message string   `json:"message"`           // one sentence: what was tried, on which node, and what to do next
	Reason  string   `json:"reason,omitempty"`  // Message without its advice, if that is known; the gateway omits it
	Outcome string   `json:"outcome,omitempty"` // outcome of the message, if the call sent one
	Denied  bool     `json:"denied,omitempty"`  // the policy does not allow the call; Code is usually CodeRefused
	Receipt *Receipt `json:"receipt,omitempty"` // receipt of a partial broadcast, at the gateway

	// These are parts of Message. A fault from NewFault has none of them.
	Cause      string `json:"cause,omitempty"`      // why the call has failed
	Advice     string `json:"advice,omitempty"`     // what to do next
	Suggestion string `json:"suggestion,omitempty"` // the names that were probably meant, such as "did you mean node2?"

	Published *Published `json:"published,omitempty"`

	// If the handler of a request was a command that failed, these are its exit code and standard output.
	ExitCode int    `json:"exit_code,omitempty"`
	Output   []byte `json:"-"`

	OnlyOutputFailed bool `json:"-"` // the handler's command succeeded, but its output was too large to return

	statement   string // Message up to the end of Cause; empty if Message has no other parts
	aside       string
	advice      Advice // the source of Advice; not sent over the socket
	leaveWithin time.Duration
	err         error
}

// NewFault returns a Fault with the exit code for code. outcome may be empty, and err may be nil. err is not sent
// over the socket.
func NewFault(code Code, outcome, message string, err error) *Fault {
	return &Fault{Code: code, Exit: ExitCode(code), Message: message, Outcome: outcome, err: err}
}

func (f *Fault) Error() string { return f.Message }

func (f *Fault) Unwrap() error { return f.err }

func (f *Fault) NodeFailed() bool { return f.Code == CodeNodeFailed }

func Codes() []Code { return slices.Sorted(maps.Keys(table)) }

func ExitCode(c Code) int {
	if row, ok := table[c]; ok {
		return row.exit
	}
	return 1
}

// statusNoRetry is the status for a call whose message was or may have been handled. curl --retry, proxies and client
// libraries automatically retry 408, 429 and most 5xx responses, but not this one.
const statusNoRetry = http.StatusFailedDependency

// TooLarge returns the Fault for a body over MaxMessage. size is text, such as "2000000 bytes".
func TooLarge(what, size string) *Fault {
	return NewFault(CodeTooLarge, NotDelivered, fmt.Sprintf(
		`%s is too large (%s): %s, and the limit is %d bytes; split it, or send it as a file with "parley cp"`,
		what, NotDelivered, size, MaxMessage), nil)
}

func (f *Fault) HTTPStatus() int {
	if f.Outcome == Unknown || f.Outcome == HandlerFailed {
		return statusNoRetry
	}
	return cmp.Or(table[f.Code].http, http.StatusInternalServerError)
}
