package wirefmt

import "encoding/binary"

// TopicOutcome is the combined outcome, across one node's subscriptions, of a message with an Ack.
type TopicOutcome uint8

// The values are used on the wire. A publisher that does not recognize a value treats the result as unknown.
const (
	TopicHandled      TopicOutcome = iota
	TopicUnmatched                 // no subscription matched, or all skipped the message
	TopicForbidden                 // rejected by the receiver's policy
	TopicLagged                    // dropped from the full queue of a subscription
	TopicDeferred                  // buffered for a disconnected consumer
	TopicUnseen                    // the subscriptions were closed before any handler saw the message
	TopicPartlyUnseen              // some subscriptions were closed before their handlers saw the message, but others received it
	TopicFailed                    // a handler returned an error; only in TopicResults
)

// MaxTopicResults is the maximum number of results in one [TopicResults].
const MaxTopicResults = 1 << 15

// TopicResults is the reply to TopicAwaitResults. A receiver numbers the results for one publisher from 0,
// in the order in which they become ready. In the notation of [TopicCall]:
//
//	results  first:v (ack:v outcome:1 [status:1 length:v text])*
//
// Status and text are present with TopicFailed.
type TopicResults struct {
	First   uint64 // the number of the first result
	Results []TopicResult
}

// TopicResult is the result of one message.
type TopicResult struct {
	Ack     uint64
	Outcome TopicOutcome
	Status  Status // with TopicFailed: the handler's error, as a Reply would report it
	Text    string
}

// Size returns the maximum encoded size of r in a reply.
func (r TopicResult) Size() int { return binary.MaxVarintLen64 + 4 + min(3*len(r.Text), MaxText) }

// Append appends the encoding to dst. It sanitizes and truncates each Text as [Reply.Append] does.
func (all TopicResults) Append(dst []byte) []byte {
	dst = appendUvarints(dst, all.First)
	for _, r := range all.Results {
		dst = append(appendUvarints(dst, r.Ack), byte(r.Outcome))
		if r.Outcome == TopicFailed {
			text := wireText(r.Text)
			dst = appendUvarints(append(dst, byte(r.Status)), uint64(len(text)))
			dst = append(dst, text...)
		}
	}
	return dst
}

// ParseTopicResults decodes b. Errors: *FormatError.
func ParseTopicResults(b []byte) (TopicResults, error) {
	r := reader{Input: b, What: "topic results"}
	all := TopicResults{First: r.Uvarint()}
	for len(r.Input) > 0 {
		result := TopicResult{Ack: r.Uvarint(), Outcome: TopicOutcome(r.Uint(1))}
		if result.Outcome == TopicFailed {
			result.Status = Status(r.Uint(1))
			result.Text = r.text(r.Uvarint())
		}
		all.Results = append(all.Results, result)
		r.AtMost("results", uint64(len(all.Results)), MaxTopicResults)
	}
	return parsed(&r, all)
}
