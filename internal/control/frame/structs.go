package frame

import "github.com/parley-mesh/parley/internal/control/api"

// These structs define the frames of a client. Their fields point into a clientParser, so decoding a struct fills in a
// FromClient, and a JSON null only clears a pointer. [Fields] omits the fields that have the tag "unlisted".
type (
	head struct {
		Type *string  `json:"type"`
		Ref  variable `json:"ref"`
	}
	call struct {
		head
		Timeout variable `json:"timeout"`
	}
	body struct {
		Size   variable `json:"size" frame:"unlisted"`
		Text   **string `json:"body"`
		Base64 **string `json:"body_base64"`
	}
	message struct {
		call
		body
		Topic   variable `json:"topic"`
		Headers variable `json:"headers"`
	}
	remembered struct {
		TTL *duration `json:"ttl"`
		Key variable  `json:"key"`
	}
	attachment struct {
		head
		Answer *bool `json:"answer"`
		Slots  *int  `json:"slots"`
		Limit  *int  `json:"limit"`
		Paused *bool `json:"paused" frame:"unlisted"`
	}
	mapCall struct {
		call
		Name *string `json:"map"`
		Wait *bool   `json:"wait"`
	}

	helloFrame struct {
		head
		*Hello
		Size variable `json:"size" frame:"unlisted"`
	}
	pushFrame struct {
		message
		Node        variable `json:"node"`
		Wait        *bool    `json:"wait"`
		Owner       variable `json:"owner"`
		OwnerBase64 *[]byte  `json:"owner_base64" frame:"unlisted"`
	}
	sendFrame struct { // also a request
		pushFrame
		remembered
		Idempotent *bool `json:"idempotent"`
	}
	outboxFrame struct {
		message
		remembered
		Node     variable  `json:"node"`
		Force    *bool     `json:"force"`
		Once     *bool     `json:"once"`
		Result   *bool     `json:"result"`
		Delay    *duration `json:"delay"`
		At       *nonEmpty `json:"at"`
		Attempts *attempts `json:"attempts"`
	}
	broadcastFrame struct {
		message
		To       **string `json:"to"`
		Reliable *bool    `json:"reliable"`
		Alive    *bool    `json:"alive"`
	}
	publishFrame struct {
		message
		Acked   *bool `json:"acked"`
		Keep    *bool `json:"keep"`
		Require *bool `json:"require"`
	}
	audienceFrame struct {
		call
		To    **string `json:"to"`
		Topic variable `json:"topic"`
		Wait  *bool    `json:"wait"`
		Alive *bool    `json:"alive"`
	}
	queryFrame struct {
		audienceFrame
		body
		remembered
		Headers    variable  `json:"headers"`
		Idempotent *bool     `json:"idempotent"`
		Parallel   *parallel `json:"parallel"`
		FailFast   *bool     `json:"fail_fast"`
	}
	flushFrame struct {
		head
		Kind *string `json:"kind"`
		Node *string `json:"node"`
	}
	jobFrame struct {
		call
		ID     *string `json:"id"`
		Action *string `json:"action"`
		Wait   *bool   `json:"wait"`
		Result *bool   `json:"result"`
	}
	listenFrame struct {
		attachment
		Topics  *[]string `json:"topics"`
		Groups  *[]string `json:"groups"`
		Watch   *bool     `json:"watch"`
		Timeout *timeout  `json:"timeout"`
		Resume  *string   `json:"resume"`
		Held    *[]string `json:"held"`
	}
	subscribeFrame struct {
		attachment
		Topic  *string   `json:"topic"`
		Topics *[]string `json:"topics" frame:"unlisted"`
		Group  *string   `json:"group"`
	}
	answerFrame struct {
		head
		body
		verdicts
		Seq      variable  `json:"seq"`
		Error    *string   `json:"error"`
		Delay    *duration `json:"delay"`
		ExitCode *int      `json:"exit_code" frame:"unlisted"`
		NoResult *bool     `json:"no_result"`
	}
	verdicts struct {
		Never      *bool `json:"never"`
		NotNow     *bool `json:"not_now"`
		NotStarted *bool `json:"not_started" frame:"unlisted"`
		Returned   *bool `json:"returned" frame:"unlisted"`
		Expired    *bool `json:"expired" frame:"unlisted"`
		Declined   *bool `json:"declined" frame:"unlisted"`
	}
	drainFrame struct {
		head
		Declined *bool `json:"declined"`
	}
	reportFrame struct {
		head
		Report **api.ListenerReport `json:"report" frame:"unlisted"`
	}
	mapKeyFrame struct { // a get or a delete
		mapCall
		Key **string `json:"key"`
	}
	mapHoldFrame struct {
		mapKeyFrame
		body
	}
	mapSetFrame struct {
		mapHoldFrame
		Default *bool `json:"default"`
	}
	mapListFrame struct {
		mapCall
		Prefix *string `json:"prefix"`
	}
	mapWatchFrame struct {
		mapListFrame
		Again *bool `json:"again"`
	}
)

// structFor returns the struct for a type of frame, with its fields pointing into p, or nil if the type is unknown.
func (p *clientParser) structFor(kind string) any {
	c, f, l, v := &p.cache, &p.f, &p.f.Listener, &p.verdicts
	head := head{&f.Type, c.variable(&f.Ref)}
	call := call{head, c.variable((*timeout)(&f.Timeout))}
	body := body{c.variable(&p.size), &p.text, &p.base64}
	message := message{call, body, c.variable((*text)(&f.Topic)), c.variable((*headers)(&f.Headers))}
	node := c.variable((*text)(&f.Node))
	remembered := remembered{(*duration)(&f.TTL), c.variable((*nonEmpty)(&f.Key))}
	push := pushFrame{message, node, &f.Wait, c.variable((*nonEmpty)(&f.Owner)), &p.owner}
	audience := audienceFrame{call, &p.to, message.Topic, &f.Wait, &f.Alive}
	attachment := attachment{head, &l.Answer, &l.Slots, &l.Limit, &l.Paused}
	mapCall := mapCall{call, &f.Map.Name, &f.Wait}
	mapKey, mapList := mapKeyFrame{mapCall, &f.Map.Key}, mapListFrame{mapCall, &f.Map.Prefix}

	switch kind {
	case TypeHello:
		return &helloFrame{head, &f.Hello, body.Size}
	case api.KindPush:
		return new(push)
	case api.KindSend, api.KindRequest:
		return &sendFrame{push, remembered, &f.Idempotent}
	case api.KindOutbox:
		return &outboxFrame{
			message, remembered, node, &f.Force, &f.Once, &f.KeepResult, (*duration)(&f.Delay), (*nonEmpty)(&f.At), (*attempts)(&f.Attempts),
		}
	case api.KindBroadcast:
		return &broadcastFrame{message, &p.to, &f.Reliable, &f.Alive}
	case api.KindPublish:
		return &publishFrame{message, &f.Acked, &f.Keep, &f.Require}
	case TypeAudience:
		return new(audience)
	case TypeQuery:
		return &queryFrame{audience, body, remembered, message.Headers, &f.Idempotent, (*parallel)(&f.Parallel), &f.FailFast}
	case TypeFlush:
		return &flushFrame{head, &f.Kind, &f.Node}
	case TypeJob:
		return &jobFrame{call, &f.Job.ID, &f.Job.Action, &f.Job.Wait, &f.WithResult}
	case TypeListen:
		return &listenFrame{attachment, &l.Topics, &l.Groups, &l.Watch, (*timeout)(&l.Timeout), &l.Resume, &l.Held}
	case TypeSubscribe:
		return &subscribeFrame{attachment, &p.topic, &l.Topics, &p.group}
	case TypeAnswer:
		flags := verdicts{&v[api.Never], &v[api.NotNow], &v[api.NotStarted], &v[api.Returned], &v[api.Expired], &v[api.Declined]}
		seq, a := c.variable((*number)(&f.Seq)), &f.Answer
		return &answerFrame{head, body, flags, seq, &a.Err, (*duration)(&a.Delay), &a.ExitCode, &a.NoResult}
	case TypeDrain:
		return &drainFrame{head, &v[api.Declined]}
	case TypeReport:
		return &reportFrame{head, &f.Report}
	case TypeCancel, TypeMaps:
		return new(head)
	case TypeMembers:
		return new(call)
	case TypeMapGet, TypeMapDelete:
		return new(mapKey)
	case TypeMapHold:
		return &mapHoldFrame{mapKey, body}
	case TypeMapSet:
		return &mapSetFrame{mapHoldFrame{mapKey, body}, &f.Map.Default}
	case TypeMapList:
		return new(mapList)
	case TypeMapWatch:
		return &mapWatchFrame{mapList, &f.Map.Again}
	}
	return nil
}
