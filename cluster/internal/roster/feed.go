package roster

// Feed delivers one kind of event from a part of a node to the parts that were built on top of it. It lets a part affect
// others without knowing them.
//
// Subscribers run synchronously and in order, under whichever lock the publisher holds. All of them must subscribe
// before the node starts.
type Feed[T any] struct{ subscribers []func(T) }

func (f *Feed[T]) Subscribe(subscriber func(T)) { f.subscribers = append(f.subscribers, subscriber) }

func (f *Feed[T]) Publish(event T) {
	for _, subscriber := range f.subscribers {
		subscriber(event)
	}
}
