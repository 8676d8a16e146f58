package inbox

import (
	"encoding/binary"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// This file has how the outputs of a stream get into the replies to its batches.

// gatherOutputs deletes the outputs of a stream that its batch acknowledges, and puts the others into the reply.
func (g *sharedCommit) gatherOutputs(j *op, key string, last uint64) error {
	j.outputBytes = 0
	if j.batch.ReplyKiB == 0 {
		return nil
	}
	j.maxReply = min(int64(j.batch.ReplyKiB)<<10, g.inbox.maxAnswer())
	tx := &Tx{base: g.base, layers: []*layer{g.layer}}
	for k, value := range tx.Range(outputBucket, []byte(key)) {
		seq := binary.BigEndian.Uint64(k[len(k)-8:])
		if seq <= j.batch.Acked {
			deleteOutput(tx, string(k))
		} else if seq <= last {
			j.addOutput(g.inbox.decodeOutput(key, seq, value))
		}
	}
	return tx.err
}

// addOutput adds out to the reply, unless it is nil.
func (j *op) addOutput(out *codec.OutboxOutput) {
	if out != nil && j.maxReply > 0 {
		out = limitOutput(out, j.maxReply-delivery.AnswerOverhead) // a node may have restarted with a lower limit
		j.reply.Outputs = append(j.reply.Outputs, *out)
		j.outputBytes += int64(len(out.Body)) + outputOverhead
	}
}

// hasFullReply reports whether the sender must fetch the outputs before more messages are handled.
func (j *op) hasFullReply() bool { return j.outputBytes > j.maxReply/2 }

// encodeReply returns the reply of j. If its outputs make it too large, it tells only of the earlier messages.
// The sender then repeats the others, which are duplicates, and gets their outputs.
func (j *op) encodeReply() ([]byte, error) {
	r := &j.reply
	for {
		body, err := r.Append(nil)
		if err != nil || len(r.Outputs) == 0 || int64(len(body)) <= j.maxReply {
			return body, err
		}
		last := r.Outputs[len(r.Outputs)-1].Seq
		if last == r.Last && r.Verdict == codec.OutboxTaken {
			last--
			r.Outputs = r.Outputs[:len(r.Outputs)-1]
		}
		skipped := slices.DeleteFunc(slices.Clone(r.Skipped), func(s codec.OutboxRange) bool { return s.To > last })
		*r = codec.OutboxReply{Inbox: r.Inbox, Most: r.Most, Last: last, Skipped: skipped, Outputs: r.Outputs}
	}
}
