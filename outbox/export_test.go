package outbox

import (
	"slices"

	"go.etcd.io/bbolt"
)

// WithoutSync disables fsync, for tests that kill only processes.
func WithoutSync(out *Config, in *InboxConfig) { out.noSync, in.noSync = true, true }

// LimitTasks sets the size of a group's task pool.
func LimitTasks(c *Config, n int) { c.maxTasks = n }

func NextAttempt(o *Outbox) uint64 { return o.nextAttempt() }

// The names of buckets and keys in an inbox's file.
const (
	receiptBucket, receiptCount = "\x00receipts", "\x00"
	outputBucket, outputTotal   = "\x00outputs", "\x00"
)

// Receipts returns the number of receipts in b.
func Receipts(b *Inbox) (n int) {
	_ = b.View(func(tx *Tx) error {
		for k := range tx.Range(receiptBucket, nil) {
			if string(k) != receiptCount {
				n++
			}
		}
		return nil
	})
	return n
}

var SmallDisk, Fill = smallDisk, fill

// Outputs returns the keys of the results that b keeps for their senders.
func Outputs(b *Inbox) (keys []string) {
	_ = b.View(func(tx *Tx) error {
		keys = slices.Collect(keysOf(tx.Range(outputBucket, nil)))
		return nil
	})
	return slices.DeleteFunc(keys, func(k string) bool { return k == outputTotal })
}

// BeforeCommit calls disk before each commit. If disk returns an error, the commit fails with it.
func BeforeCommit(o *Outbox, disk func() error) { o.store.SetCommit(commitAfter(disk)) }

// BeforeInboxCommit is BeforeCommit for an Inbox.
func BeforeInboxCommit(b *Inbox, disk func() error) { b.impl.Store().SetCommit(commitAfter(disk)) }

func commitAfter(disk func() error) func(*bbolt.Tx) error {
	return func(tx *bbolt.Tx) error {
		if err := disk(); err != nil {
			return err
		}
		return tx.Commit()
	}
}

// OpenAlone and OpenInboxAlone open the files of a node without peers.
func OpenAlone(dir, name string, cfg Config) (*Outbox, error) {
	node := newNetwork().node(name)
	return open(dir, node, node, cfg)
}

func OpenInboxAlone(dir, name string, h Handler, cfg InboxConfig) (*Inbox, error) {
	node := newNetwork().node(name)
	return openInbox(dir, node, node, h, cfg)
}

// ClusterNode and OpenOn let a test replace what an Outbox sees of its node.
type ClusterNode = clusterNode

var OpenOn = open
