package wiring

// GroupWatcher is the extension of a directory that an outbox needs to deliver to groups. *cluster.Node implements it.
type GroupWatcher interface {
	ChangeNotifier
	GroupMembers(group string) ([]string, error)
}

// SizeLimited is a sender or mailbox that reports the largest body that it accepts on a reserved topic.
// *unicast.Messenger implements it.
type SizeLimited interface{ MaxReserved() int }
