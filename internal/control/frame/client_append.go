package frame

import (
	"encoding/base64"
	"encoding/json/v2"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/control/api"
)

// Append appends the encoding of f, with a raw body, to b. It omits the fields that f's type does not have.
func (f *FromClient) Append(b []byte) []byte {
	b = begin(b, f.Type, f.Ref)
	switch f.Type {
	case TypeAnswer:
		return endWithBody(f.appendAnswer(b), f.Body)
	case api.KindSend, api.KindRequest, api.KindPush, api.KindOutbox, api.KindBroadcast, api.KindPublish, TypeQuery:
		return endWithBody(f.appendMessage(b), f.Body)
	case TypeMapSet, TypeMapHold:
		return endWithBody(f.appendMap(b), f.Body)
	case TypeMapGet, TypeMapDelete, TypeMapList, TypeMapWatch:
		b = f.appendMap(b)
	case TypeHello:
		b = f.Hello.append(b)
	case TypeListen, TypeSubscribe:
		b = f.appendListener(b)
	case TypeAudience:
		b = appendDuration(f.appendAudience(b), `,"timeout":`, f.Timeout)
		b = appendString(append(b, `,"topic":`...), f.Topic)
	case TypeMembers:
		b = appendDuration(b, `,"timeout":`, f.Timeout)
	case TypeJob:
		b = appendText(b, `,"id":`, f.Job.ID)
		b = appendText(b, `,"action":`, f.Job.Action)
		b = appendFlag(b, `,"wait":`, f.Job.Wait)
		b = appendFlag(b, `,"result":`, f.WithResult)
		b = appendDuration(b, `,"timeout":`, f.Timeout)
	case TypeFlush:
		b = appendText(b, `,"kind":`, f.Kind)
		b = appendText(b, `,"node":`, f.Node)
	case TypeDrain:
		b = appendFlag(b, `,"declined":`, f.Answer.Verdict == api.Declined)
	case TypeReport:
		b = appendJSON(append(b, `,"report":`...), f.Report)
	}
	return end(b)
}

func (h Hello) append(b []byte) []byte {
	object, _ := json.Marshal(h, json.OmitZeroStructFields(true), lenient) // flags and strings cannot fail
	if len(object) == len("{}") {
		return b
	}
	return append(append(b, ','), object[1:len(object)-1]...)
}

func (f *FromClient) appendMessage(b []byte) []byte {
	switch f.Type {
	case api.KindSend, api.KindRequest, api.KindPush:
		b = appendText(b, `,"node":`, f.Node)
		b = appendFlag(b, `,"wait":`, f.Wait)
		if utf8.ValidString(f.Owner) {
			b = appendText(b, `,"owner":`, f.Owner)
		} else {
			b = appendText(b, `,"owner_base64":`, base64.StdEncoding.EncodeToString([]byte(f.Owner)))
		}
	case api.KindOutbox:
		b = appendText(b, `,"node":`, f.Node)
		b = appendFlag(b, `,"force":`, f.Force)
		b = appendFlag(b, `,"once":`, f.Once)
		b = appendFlag(b, `,"result":`, f.KeepResult)
		b = appendDuration(b, `,"delay":`, f.Delay)
		b = appendText(b, `,"at":`, f.At)
		b = appendInt(b, `,"attempts":`, f.Attempts)
	case api.KindBroadcast:
		b = appendText(b, `,"to":`, f.Node)
		b = appendFlag(b, `,"reliable":`, f.Reliable)
		b = appendFlag(b, `,"alive":`, f.Alive)
	case api.KindPublish:
		b = appendFlag(b, `,"acked":`, f.Acked)
		b = appendFlag(b, `,"keep":`, f.Keep)
		b = appendFlag(b, `,"require":`, f.Require)
	case TypeQuery:
		b = appendInt(f.appendAudience(b), `,"parallel":`, f.Parallel)
		b = appendFlag(b, `,"fail_fast":`, f.FailFast)
	}
	switch f.Type {
	case api.KindSend, api.KindRequest, TypeQuery, api.KindOutbox:
		b = appendDuration(b, `,"ttl":`, f.TTL)
		b = appendText(b, `,"key":`, f.Key)
		b = appendFlag(b, `,"idempotent":`, f.Idempotent && f.Type != api.KindOutbox)
	}
	b = appendString(append(b, `,"topic":`...), f.Topic) // even if it is empty, because omitting it selects the default
	b = appendDuration(b, `,"timeout":`, f.Timeout)
	if !f.Headers.IsZero() {
		b = appendHeaders(append(b, `,"headers":`...), f.Headers)
	}
	return b
}

func (f *FromClient) appendAudience(b []byte) []byte {
	b = appendText(b, `,"to":`, f.Node)
	b = appendFlag(b, `,"wait":`, f.Wait)
	return appendFlag(b, `,"alive":`, f.Alive)
}

func (f *FromClient) appendAnswer(b []byte) []byte {
	b = appendNumber(b, `,"seq":`, f.Seq)
	b = appendText(b, `,"error":`, f.Answer.Err)
	b = appendDuration(b, `,"delay":`, f.Answer.Delay)
	b = appendInt(b, `,"exit_code":`, f.Answer.ExitCode)
	b = appendFlag(b, `,"no_result":`, f.Answer.NoResult)
	if flag := f.Answer.Verdict.Flag(); flag != "" {
		b = append(b, `,"`+flag+`":true`...)
	}
	return b
}

func (f *FromClient) appendListener(b []byte) []byte {
	l := &f.Listener
	if f.Type == TypeListen {
		b = appendList(b, `,"topics":`, l.Topics)
		b = appendList(b, `,"groups":`, l.Groups)
		b = appendFlag(b, `,"watch":`, l.Watch)
		b = appendDuration(b, `,"timeout":`, l.Timeout)
		b = appendText(b, `,"resume":`, l.Resume)
		b = appendList(b, `,"held":`, l.Held)
	}
	if f.Type == TypeSubscribe && len(l.Topics) == 1 {
		b = appendString(append(b, `,"topic":`...), l.Topics[0])
	}
	if f.Type == TypeSubscribe && len(l.Topics) > 1 {
		b = appendList(b, `,"topics":`, l.Topics)
	}
	if f.Type == TypeSubscribe && len(l.Groups) == 1 {
		b = appendString(append(b, `,"group":`...), l.Groups[0])
	}
	b = appendFlag(b, `,"answer":`, l.Answer)
	b = appendInt(b, `,"slots":`, l.Slots)
	b = appendInt(b, `,"limit":`, l.Limit)
	return appendFlag(b, `,"paused":`, l.Paused)
}

func (f *FromClient) appendMap(b []byte) []byte {
	b = appendText(b, `,"map":`, f.Map.Name)
	b = appendDuration(b, `,"timeout":`, f.Timeout)
	b = appendFlag(b, `,"wait":`, f.Wait)
	if f.Type == TypeMapList || f.Type == TypeMapWatch {
		b = appendText(b, `,"prefix":`, f.Map.Prefix)
	} else if f.Map.Key != nil {
		b = appendString(append(b, `,"key":`...), *f.Map.Key)
	}
	b = appendFlag(b, `,"default":`, f.Map.Default && f.Type == TypeMapSet)
	return appendFlag(b, `,"again":`, f.Map.Again && f.Type == TypeMapWatch)
}
