package sp

import (
	"context"
	"io"
)

// ListenReplier is [NewReplier] followed by [Socket.Listen].
func ListenReplier(url string, handle func(context.Context, Inbound) []byte, cfg Config) (*Replier, error) {
	s, err := NewReplier(handle, cfg)
	return started(s, err, func() error { _, err := s.Listen(url); return err })
}

// ListenRespondent is [NewRespondent] followed by [Socket.Listen].
func ListenRespondent(url string, handle func(context.Context, Inbound) []byte, cfg Config) (*Respondent, error) {
	s, err := NewRespondent(handle, cfg)
	return started(s, err, func() error { _, err := s.Listen(url); return err })
}

// ListenPuller is [NewPuller] followed by [Socket.Listen].
func ListenPuller(url string, handle func(ctx context.Context, in Inbound), cfg Config) (*Puller, error) {
	s, err := NewPuller(handle, cfg)
	return started(s, err, func() error { _, err := s.Listen(url); return err })
}

// ListenPublisher is [NewPublisher] followed by [Socket.Listen].
func ListenPublisher(url string, cfg Config) (*Publisher, error) {
	s, err := NewPublisher(cfg)
	return started(s, err, func() error { _, err := s.Listen(url); return err })
}

// FollowRequester is [NewRequester] followed by [Socket.Follow].
func FollowRequester(dir Directory, name string, cfg Config) (*Requester, error) {
	s, err := NewRequester(cfg)
	return started(s, err, func() error { return s.Follow(dir, name) })
}

// FollowSurveyor is [NewSurveyor] followed by [Socket.Follow].
func FollowSurveyor(dir Directory, name string, cfg Config) (*Surveyor, error) {
	s, err := NewSurveyor(cfg)
	return started(s, err, func() error { return s.Follow(dir, name) })
}

// FollowPusher is [NewPusher] followed by [Socket.Follow].
func FollowPusher(dir Directory, name string, cfg Config) (*Pusher, error) {
	s, err := NewPusher(cfg)
	return started(s, err, func() error { return s.Follow(dir, name) })
}

// FollowSubscriber is [NewSubscriber] followed by [Socket.Follow]. It subscribes to topics, or to
// everything if there are none.
func FollowSubscriber(dir Directory, name string, cfg Config, topics ...string) (*Subscriber, error) {
	s, err := NewSubscriber(cfg)
	return started(s, err, func() error {
		if len(topics) == 0 {
			s.Subscribe("")
		}
		for _, topic := range topics {
			s.Subscribe(topic)
		}
		return s.Follow(dir, name)
	})
}

// Subscribe is the earlier name of [FollowSubscriber].
func Subscribe(dir Directory, name string, cfg Config, topics ...string) (*Subscriber, error) {
	return FollowSubscriber(dir, name, cfg, topics...)
}

// started calls start unless the constructor has failed. It closes the socket if start fails.
func started[S io.Closer](socket S, err error, start func() error) (none S, _ error) {
	if err != nil {
		return none, err
	}
	if err := start(); err != nil {
		_ = socket.Close()
		return none, err
	}
	return socket, nil
}
