package codec

import "encoding/binary"

// TopicOutcome is what the subscriptions of one node made of a message with an Ack.
type TopicOutcome uint8

// The numbers are those on the wire. To a publisher that does not know one, the result is unknown.
const (
	TopicHandled      TopicOutcome = iota
	TopicUnmatched                 // no subscription was there, or all skipped it
	TopicForbidden                 // by the receiver's policy
	TopicLagged                    // dropped from the full queue of a subscription
	TopicDeferred                  // stored for a consumer that is away
	TopicUnseen                    // its subscriptions ended before any handler saw it
	TopicPartlyUnseen              // the same for some subscriptions; others had it
	TopicFailed                    // a handler returned an error; only in TopicResults
)

// MaxTopicResults is the most results in one [TopicResults].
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

// Size returns the most that r takes in a reply.
func (r TopicResult) Size() int { return binary.MaxVarintLen64 + 4 + min(3*len(r.Text), MaxText) }

// Append appends the encoding to dst. It treats each Text as [Reply] does.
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
	r := reader{b: b, what: "topic results"}
	all := TopicResults{First: r.uvarint()}
	for len(r.b) > 0 {
		result := TopicResult{Ack: r.uvarint(), Outcome: TopicOutcome(r.uint(1))}
		if result.Outcome == TopicFailed {
			result.Status = Status(r.uint(1))
			result.Text = r.text(r.uvarint())
		}
		all.Results = append(all.Results, result)
		r.atMost("results", uint64(len(all.Results)), MaxTopicResults)
	}
	return parsed(&r, all)
}
